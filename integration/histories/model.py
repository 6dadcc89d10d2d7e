"""The sequential model of the store: how an operation with a given result can change a state.

The store behaves like etcd. Every write has its own revision. Each key has a value, the revisions
of its creation and its last change, and a version. Some numbers are unknown, for example the
revision of a write without a reply. The model stores a lower bound for them, and a later read can
give the exact number. Therefore an operation can lead to no state, to one or to two. No state means
that the operation is impossible here. Two states mean that the result of its comparison is unknown.
Pure functions only.

A state is (at, entries). `at` is the revision of the store or a lower bound of it. Writes to keys
of other parts of the history are not visible here. An entry is None or (value, mod, create,
version). A negative number means: unknown, but at least its absolute value.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from integration.histories.history import (
    Call,
    Compare,
    Existed,
    Found,
    Get,
    Item,
    Put,
    Relation,
    Result,
    Step,
    StepResult,
    Target,
    Txn,
)

# Replaces all values that no client ever reads or compares, because they are equivalent.
UNSEEN = "\0unseen"


class KeyState(NamedTuple):
    value: str
    mod: int
    create: int
    version: int


type Entries = tuple[KeyState | None, ...]
type State = tuple[int, Entries]


@dataclass(frozen=True, slots=True)
class Action:
    """A call and its result. Keys are represented by their positions (slots) in the state.

    `answers` belong to the branch that `succeeded` selects. `answers` is empty if the result is
    unknown. If `counts` is False, the history contains no revisions and versions, so the state has
    none either. `leaves` contains, by slot, the items that later reads have shown of this write."""

    call: Call
    slots: Mapping[str, int]
    succeeded: bool | None = None
    answers: tuple[StepResult, ...] = ()
    revision: int | None = None
    counts: bool = True
    leaves: tuple[tuple[int, Item], ...] = ()


def action_of(
    call: Call, slots: Mapping[str, int], result: Result | None, *, counts: bool = True
) -> Action:
    if result is None:
        return Action(call, slots, counts=counts)
    succeeded = result.succeeded
    if isinstance(call, Txn) and not call.compares:
        succeeded = True
    return Action(call, slots, succeeded, result.answers, result.revision, counts)


def outcomes(action: Action, state: State) -> list[State]:
    """Returns the states that the action can lead to. Returns an empty list if the action is
    impossible in this state."""
    call = action.call
    if not isinstance(call, Txn):
        after = _run(action, (call,), state[0], state[1])
        return [] if after is None else [after]
    states = []
    for succeeded, entries in _branches(action, call.compares, state[1]):
        if action.succeeded is None or succeeded == action.succeeded:
            steps = call.success if succeeded else call.failure
            after = _run(action, steps, state[0], entries)
            if after is not None:
                states.append(after)
    return states


# Comparisons


def _branches(
    action: Action, compares: Sequence[Compare], entries: Entries
) -> list[tuple[bool, Entries]]:
    """Returns the possible branches, each with the entries as narrowed by the comparisons."""
    verdicts = [compare_holds(c, entries[action.slots[c.key]]) for c in compares]
    if False in verdicts:
        return [(False, entries)]
    if None not in verdicts:
        return [(True, entries)]
    holding = entries
    for compare in compares:
        slot = action.slots[compare.key]
        if compare_holds(compare, holding[slot]) is False:
            return [(False, entries)]  # two comparisons contradict each other
        if compare.relation is Relation.EQUAL and compare.target is not Target.VALUE:
            holding = _with(holding, slot, _narrowed_by(compare, holding[slot]))
    return [(True, holding), (False, entries)]


def compare_holds(compare: Compare, entry: KeyState | None) -> bool | None:
    """Returns whether the comparison holds, or None if this is unknown."""
    if compare.target is Target.VALUE:
        if entry is None:
            return False
        return _holds(compare.relation, entry.value, str(compare.operand))
    operand = int(compare.operand)
    known = 0 if entry is None else _field(compare.target, entry)
    if known >= 0:
        return _holds(compare.relation, known, operand)
    least = -known
    match compare.relation:
        case Relation.EQUAL:
            return False if operand < least else None
        case Relation.NOT_EQUAL:
            return True if operand < least else None
        case Relation.LESS:
            return False if operand <= least else None
        case Relation.GREATER:
            return True if operand < least else None


def _field(target: Target, entry: KeyState) -> int:
    if target is Target.VERSION:
        return entry.version
    return entry.mod if target is Target.MOD_REVISION else entry.create


def _holds(relation: Relation, known: str | int, operand: str | int) -> bool:
    match relation:
        case Relation.EQUAL:
            return known == operand
        case Relation.NOT_EQUAL:
            return known != operand
        case Relation.LESS:
            return known < operand  # type: ignore[operator]  # both are text or both are numbers
        case Relation.GREATER:
            return known > operand  # type: ignore[operator]


def _narrowed_by(compare: Compare, entry: KeyState | None) -> KeyState | None:
    if entry is None:
        return None
    number = int(compare.operand)
    match compare.target:
        case Target.VERSION:
            return entry._replace(version=number)
        case Target.MOD_REVISION:
            return entry._replace(mod=number)
        case _:
            return entry._replace(create=number)


# Steps


def _run(action: Action, steps: Sequence[Step], at: int, entries: Entries) -> State | None:
    """Runs the steps. Returns None if they contradict the result of the action."""
    reported = action.revision
    wrote = False
    for place, step in enumerate(steps):
        answer = action.answers[place] if action.answers else None
        slot = action.slots[step.key]
        entry = entries[slot]
        if answer is not None:
            fits, entry = _matched(answer, entry, reported)
            if not fits:
                return None
            if entry is not None and entry.mod > at and not wrote:
                at = entry.mod  # the store has at least this revision
        own = reported if reported is not None else -(at + 1)
        if isinstance(step, Put):
            after: KeyState | None = _put(entry, step.value, own)
        else:
            after = entry if isinstance(step, Get) else None
        wrote = wrote or after is not entry
        if after is not entries[slot]:
            if after is not None and not action.counts:
                after = KeyState(after.value, -1, -1, -1)
            entries = _with(entries, slot, after)
    if not action.counts:
        return at, entries
    return _ended(action, at, wrote, entries)


def _ended(action: Action, at: int, wrote: bool, entries: Entries) -> State | None:
    """Completes the state with the known revision and with the items that later reads have shown.
    Returns None if they contradict the state."""
    at += wrote
    for slot, item in action.leaves:
        fits, entry = _matched(Found(item), entries[slot], action.revision)
        if not fits or entry is None:
            return None
        at = max(at, entry.mod)
        entries = _with(entries, slot, entry)
    if action.revision is None:
        return at, entries
    if action.revision < at:
        return None  # the revision of the store never decreases, and no two writes share one
    return action.revision, entries


def _put(entry: KeyState | None, value: str, own: int) -> KeyState:
    if entry is None:
        return KeyState(value, own, own, 1)
    version = entry.version + 1 if entry.version > 0 else entry.version - 1
    return KeyState(value, own, entry.create, version)


def _matched(
    answer: Found | Existed, entry: KeyState | None, latest: int | None
) -> tuple[bool, KeyState | None]:
    """Returns whether the entry matches the answer, and the entry with the numbers that the answer
    shows."""
    if isinstance(answer, Existed):
        return answer.is_true == (entry is not None), entry
    item = answer.item
    if item is None or entry is None:
        return item is None and entry is None, entry
    if item.value != entry.value:
        return False, entry
    return _narrowed(item, entry, latest)


def _narrowed(item: Item, entry: KeyState, latest: int | None) -> tuple[bool, KeyState]:
    mod, create, version = item.mod_revision, item.create_revision, item.version
    if mod is None:
        mod = entry.mod
    elif not _may_be(entry.mod, mod) or (latest is not None and mod > latest):
        return False, entry
    if create is None:
        create = entry.create
    elif not _may_be(entry.create, create):
        return False, entry
    if version is None:
        version = entry.version
    elif not _may_be(entry.version, version):
        return False, entry
    if (mod, create, version) == entry[1:]:
        return True, entry
    return True, KeyState(entry.value, mod, create, version)


def _may_be(known: int, shown: int) -> bool:
    return known == shown if known >= 0 else shown >= -known


def _with(entries: Entries, slot: int, entry: KeyState | None) -> Entries:
    return (*entries[:slot], entry, *entries[slot + 1 :])
