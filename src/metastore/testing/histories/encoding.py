"""Converts a history to lines of JSON and back.

The first line describes the whole history. Each other line contains one entry, as an object with
the key "type". Infinite times are stored as null. A malformed line is rejected, and the error
contains its number.
"""

import json
import math
from collections.abc import Callable, Iterator, Mapping
from dataclasses import fields
from pathlib import Path
from typing import Any

from metastore.testing.histories.calls import (
    Answer,
    Call,
    Compare,
    Delete,
    Existed,
    Found,
    Get,
    Increment,
    Item,
    Number,
    Put,
    Relation,
    Result,
    Step,
    Target,
    Txn,
)
from metastore.testing.histories.history import (
    Access,
    Change,
    Entry,
    History,
    Holding,
    Lease,
    Look,
    Operation,
    Outcome,
    Span,
    Watch,
)

FORMAT = 1


class BadHistory(ValueError):
    """Raised if a file does not contain a history. The message contains the line number."""


def save(history: History, path: str | Path) -> None:
    """Writes a history to a file. A temporary file is written first and then renamed, so the file
    is never incomplete. Raises OSError if the file cannot be written."""
    path = Path(path)
    aside = path.with_name(f".{path.name}.part")
    with aside.open("w", encoding="utf-8") as file:
        for line in lines_of(history):
            file.write(line + "\n")
    aside.replace(path)


def load(path: str | Path) -> History:
    """Reads a history from a file. Raises BadHistory if the file does not contain a history, and
    OSError if the file cannot be read."""
    history = History()
    with Path(path).open(encoding="utf-8") as file:
        for number, line in enumerate(file, 1):
            try:
                _take_in(history, json.loads(line), is_first=number == 1)
            except (ValueError, TypeError, KeyError, IndexError, AttributeError) as error:
                raise BadHistory(f"{path}, line {number}: {error!r}") from error
    if not history.note and number_of_entries(history) == 0 and not history.initial:
        raise BadHistory(f"{path} holds no record")
    return history


def number_of_entries(history: History) -> int:
    counts = (len(history.operations), len(history.watches), len(history.holdings))
    return sum(counts) + len(history.accesses) + len(history.leases)


def lines_of(history: History) -> Iterator[str]:
    head = {"type": "history", "format": FORMAT, "note": history.note, "initial": history.initial}
    yield json.dumps(head)
    for entries in (history.operations, history.watches, history.holdings, history.accesses):
        for entry in entries:
            yield line_of(entry)
    for lease in history.leases:
        yield line_of(lease)


def line_of(entry: Entry) -> str:
    name, encode, _ = _KINDS[type(entry)]
    return json.dumps({"type": name, **encode(entry)}, separators=(",", ":"))


def _take_in(history: History, record: dict[str, Any], *, is_first: bool) -> None:
    name = record.pop("type")
    if name == "history":
        if record["format"] != FORMAT or not is_first:
            raise ValueError(f"format {record['format']} at this place")
        history.note, history.initial = record["note"], record["initial"]
        return
    decode = {name: decode for name, _, decode in _KINDS.values()}[name]
    history.add(decode(record))


# Times


def _time(seconds: float) -> float | None:
    return None if math.isinf(seconds) else seconds


def _of_time(seconds: float | None) -> float:
    return math.inf if seconds is None else seconds


def _span(span: Span) -> list[float | None]:
    return [span.asked, _time(span.answered)]


def _of_span(pair: list[Any]) -> Span:
    return Span(pair[0], _of_time(pair[1]))


# Calls and results


def _step(step: Step) -> list[Any]:
    match step:
        case Get(key):
            return ["get", key]
        case Put(key, value):
            return ["put", key, value]
        case Delete(key):
            return ["delete", key]
        case Increment(key, by):
            return ["increment", key, by]


_STEPS: dict[str, Callable[..., Step]] = {
    "get": Get,
    "put": Put,
    "delete": Delete,
    "increment": Increment,
}


def _of_step(parts: list[Any]) -> Step:
    return _STEPS[parts[0]](*parts[1:])


def _call(call: Call) -> list[Any]:
    if not isinstance(call, Txn):
        return _step(call)
    compares = [[c.key, c.target, c.relation, c.operand] for c in call.compares]
    return ["txn", compares, [*map(_step, call.success)], [*map(_step, call.failure)]]


def _of_call(parts: list[Any]) -> Call:
    if parts[0] != "txn":
        return _of_step(parts)
    compares = tuple(Compare(c[0], Target(c[1]), Relation(c[2]), c[3]) for c in parts[1])
    return Txn(compares, tuple(map(_of_step, parts[2])), tuple(map(_of_step, parts[3])))


def _answer(answer: Answer) -> list[Any] | None:
    match answer:
        case None:
            return None
        case Found(None):
            return ["found", None]
        case Found(Item() as item):
            numbers = [item.mod_revision, item.create_revision, item.version]
            return ["found", [item.value, *numbers]]
        case Existed(is_true):
            return ["existed", is_true]
        case Number(value):
            return ["number", value]
    raise ValueError(f"no answer: {answer!r}")


def _of_answer(parts: list[Any] | None) -> Answer:
    if parts is None:
        return None
    kind, value = parts
    if kind == "found":
        return Found(None if value is None else Item(*value))
    return Number(value) if kind == "number" else Existed(value)


def _operation(entry: Operation) -> dict[str, Any]:
    record: dict[str, Any] = {
        "client": entry.client,
        "call": _call(entry.call),
        "times": [entry.invoked, _time(entry.returned)],
        "outcome": entry.outcome,
    }
    if entry.result is not None:
        answers = [_answer(answer) for answer in entry.result.answers]
        record["result"] = [answers, entry.result.succeeded, entry.result.revision]
    if not entry.is_linearizable:
        record["linearizable"] = False
    return record


def _of_operation(record: dict[str, Any]) -> Operation:
    result = record.get("result")
    if result is not None:
        result = Result(tuple(map(_of_answer, result[0])), result[1], result[2])
    return Operation(
        client=record["client"],
        call=_of_call(record["call"]),
        invoked=record["times"][0],
        returned=_of_time(record["times"][1]),
        outcome=Outcome(record["outcome"]),
        result=result,
        is_linearizable=record.get("linearizable", True),
    )


# Entries without infinite times and nested types are converted field by field


def _plain(entry: Any) -> dict[str, Any]:
    return {one.name: getattr(entry, one.name) for one in fields(entry)}


def _watch(entry: Watch) -> dict[str, Any]:
    batches = [[at, [list(_plain(c).values()) for c in batch]] for at, batch in entry.batches]
    return {**_plain(entry), "batches": batches}


def _of_watch(record: dict[str, Any]) -> Watch:
    names = [one.name for one in fields(Change)]
    batches = [
        (at, tuple(Change(**dict(zip(names, c, strict=True))) for c in batch))
        for at, batch in record.pop("batches")
    ]
    return Watch(**record, batches=batches)


def _lease(entry: Lease) -> dict[str, Any]:
    return {
        **_plain(entry),
        "granted": _span(entry.granted),
        "renewals": [*map(_span, entry.renewals)],
        "maybe_renewals": [*map(_span, entry.maybe_renewals)],
        "revoked": None if entry.revoked is None else _span(entry.revoked),
        "looks": [[look.asked, look.answered, look.is_there] for look in entry.looks],
    }


def _of_lease(record: dict[str, Any]) -> Lease:
    revoked = record["revoked"]
    record |= {
        "granted": _of_span(record["granted"]),
        "renewals": [*map(_of_span, record["renewals"])],
        "maybe_renewals": [*map(_of_span, record["maybe_renewals"])],
        "revoked": None if revoked is None else _of_span(revoked),
        "looks": [Look(*look) for look in record["looks"]],
    }
    return Lease(**record)


_Encode = Callable[[Any], dict[str, Any]]
_Decode = Callable[[dict[str, Any]], Entry]
_KINDS: Mapping[type, tuple[str, _Encode, _Decode]] = {
    Operation: ("operation", _operation, _of_operation),
    Watch: ("watch", _watch, _of_watch),
    Holding: ("holding", _plain, lambda record: Holding(**record)),
    Access: ("access", _plain, lambda record: Access(**record)),
    Lease: ("lease", _lease, _of_lease),
}
