"""Shorthands for operations in tests: `ok("a", 0, 1, Put("x", "1"))`, `unknown(...)`, `read`."""

import math

from integration.histories.checking import check
from integration.histories.history import (
    Call,
    Compare,
    Completion,
    Found,
    Get,
    History,
    Item,
    Operation,
    Put,
    Relation,
    Result,
    Target,
    Txn,
    Watch,
)


def ok(
    client: str, invoked: float, returned: float, call: Call, result: Result | None = None
) -> Operation:
    return Operation(
        client=client, call=call, invoked=invoked, returned=returned, outcome=Completion.OK,
        result=result,
    )  # fmt: skip


def unknown(client: str, invoked: float, call: Call, returned: float = math.inf) -> Operation:
    return Operation(client=client, call=call, invoked=invoked, returned=returned)


def failed(client: str, invoked: float, returned: float, call: Call) -> Operation:
    return Operation(
        client=client, call=call, invoked=invoked, returned=returned, outcome=Completion.FAILED
    )


def read(client: str, invoked: float, returned: float, value: str | None) -> Operation:
    """Returns a successful read of the key "x"."""
    return ok(client, invoked, returned, Get("x"), found(value))


def put(client: str, invoked: float, returned: float, value: str) -> Operation:
    """Returns a successful put of the key "x"."""
    return ok(client, invoked, returned, Put("x", value))


def is_good(*operations: Operation) -> bool:
    return not check(history_of(*operations))


def compare_and_set(key: str, expected: str | None, value: str) -> Txn:
    """Returns a Txn that puts `value` if the key has the expected value. If `expected` is None, the
    key must not exist."""
    if expected is None:
        compare = Compare(key, Target.VERSION, Relation.EQUAL, 0)
    else:
        compare = Compare(key, Target.VALUE, Relation.EQUAL, expected)
    return Txn((compare,), (Put(key, value),))


def compare_revision_and_set(key: str, mod_revision: int, value: str) -> Txn:
    """Returns a Txn that puts `value` if the key was last changed at this revision. If the revision
    is 0, the key must not exist."""
    compare = Compare(key, Target.MOD_REVISION, Relation.EQUAL, mod_revision)
    return Txn((compare,), (Put(key, value),))


def found(
    value: str | None,
    *,
    mod_revision: int | None = None,
    create_revision: int | None = None,
    version: int | None = None,
    revision: int | None = None,
) -> Result:
    """Returns the result of a Get. `value` is None if the key does not exist. `revision` is the
    revision in the header."""
    item = None
    if value is not None:
        item = Item(value, mod_revision, create_revision, version)
    return Result((Found(item),), revision=revision)


def history_of(*entries: Operation | Watch) -> History:
    watches = [one for one in entries if isinstance(one, Watch)]
    return History([one for one in entries if isinstance(one, Operation)], watches)
