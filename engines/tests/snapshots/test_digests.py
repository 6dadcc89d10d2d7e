"""Tests what a digest and a hash depend on."""

import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

import pytest

from metastore.engines.contract import LogRecord, SnapshotMeta, StorageDamaged, StorageFailed
from metastore.engines.memory.records import MemoryRecords
from metastore.engines.meta_rows import SCALARS_ROW, Scalars
from metastore.engines.records import KeyValue, tombstone, visible
from metastore.engines.snapshots.digests import (
    PARTS_AT_ONCE,
    UNREADABLE,
    Digest,
    FrozenState,
    digest_of,
    hash_versions,
)
from metastore.engines.state import State
from metastore.engines.tests.state_machine import Machine, random_entries
from metastore.transport.protocol import schema
from metastore.transport.protocol.auth_ops import RoleAdd, UserAdd
from metastore.transport.protocol.operations import LeaseGrant, SessionHeader, SessionOpen

FOREVER = lambda: False  # noqa: E731  (never stops)
APPLIED = SnapshotMeta(9, 3, b"members")


def frozen(state: State, applied: SnapshotMeta = APPLIED) -> FrozenState:
    keys = state.keys
    return FrozenState(
        applied,
        list(keys.records.versions()),
        list(state.meta_rows()),
        keys.compacted_revision,
        keys.revision,
    )


def value_of(state: State, applied: SnapshotMeta = APPLIED) -> bytes:
    digest = digest_of(frozen(state, applied), FOREVER)
    assert digest is not None
    return digest.value


def replayed(seed: int, count: int) -> State:
    state = State(MemoryRecords())
    for index, (term, data) in enumerate(random_entries(seed, count), 1):
        state.apply(LogRecord(term, index, 0, data))
    return state


@pytest.mark.parametrize("seed", range(8))
def test_the_same_log_gives_the_same_digest_at_every_index(seed: int) -> None:
    one, other = State(MemoryRecords()), State(MemoryRecords())
    other.collect_changed_rows()  # as in an engine that stores them on disk
    for index, (term, data) in enumerate(random_entries(seed, 120), 1):
        entry = LogRecord(term, index, 0, data)
        one.apply(entry)
        other.apply(entry)
        other.keys.compact_step(3)  # each replica compacts at its own pace
        assert value_of(one) == value_of(other), f"seed {seed}, after entry {index}"


def of_everything() -> Machine:
    machine = Machine()
    machine.run(LeaseGrant(7, 60), LeaseGrant(8, 60), SessionOpen(5))
    machine.run(schema.put(b"k", b"v", lease=7), schema.put(b"l", b"v"))
    machine.run(SessionHeader(5, 1, 0), schema.put(b"k", b"w", lease=7))
    machine.run(UserAdd("root", b"h"), RoleAdd("r"))
    machine.run(schema.delete_range(b"l"))
    return machine


def test_the_digest_depends_on_every_row_and_every_field_of_every_version() -> None:
    machine = of_everything()
    whole = frozen(machine.state)
    scalars = [row for row in whole.meta_rows if row[0] == SCALARS_ROW]
    values = {value_of(machine.state)}
    rows, versions = list(whole.meta_rows), list(whole.versions)
    kinds = {name.split(b"/")[0] for name, _ in rows}
    assert kinds == {b"auth", b"lease", b"leased", b"reply", b"scalars", b"session"}
    changed = [altered(rows, versions, change) for change in range(changes_of(rows, versions))]
    for other_rows, other_versions in changed:
        state = FrozenState(APPLIED, other_versions, other_rows + scalars, 0, whole.revision)
        digest = digest_of(state, FOREVER)
        assert digest is not None
        values.add(digest.value)
    assert len(values) == 1 + len(changed)


def changes_of(rows: Sequence[object], versions: Sequence[KeyValue]) -> int:
    return 2 * (len(rows) - 1) + 6 * len(versions)


def altered(
    rows: list[tuple[bytes, bytes]], versions: list[KeyValue], change: int
) -> tuple[list[tuple[bytes, bytes]], list[KeyValue]]:
    """Returns a copy with one change: the name or value of a meta row, or a field of a version."""
    rows = [row for row in rows if row[0] != SCALARS_ROW]
    if change < 2 * len(rows):
        name, value = rows[change // 2]
        rows[change // 2] = (name + b"x", value) if change % 2 else (name, value + b"x")
        return rows, versions
    place, field = divmod(change - 2 * len(rows), 6)
    record = list(versions[place])
    record[field] = record[field] + b"x" if field < 2 else record[field] + (0 if field == 3 else 1)
    if field == 3:  # the revision must stay readable
        is_first = place == 0 or versions[place - 1][0] != record[0]
        record[field] = record[field] - 1 if is_first else record[field] + 1000
        record[field] = min(record[field], 1 << 40)
    copies = versions[:]
    copies[place] = tuple(record)  # type: ignore[assignment]
    return rows, copies


def test_the_digest_depends_on_all_scalars_except_the_size() -> None:
    def value(scalars: Scalars) -> bytes:
        rows = [(SCALARS_ROW, scalars.encode())]
        digest = digest_of(FrozenState(APPLIED, (), rows, 0, 1), FOREVER)
        assert digest is not None
        return digest.value

    first = Scalars(5, 2, 100, 80, (1,), ((3, 33),))
    assert value(first._replace(size_bytes=99)) == value(first)
    others = [
        first._replace(revision=6),
        first._replace(compacted_revision=3),
        first._replace(live_bytes=79),
        first._replace(timeline=first.timeline._replace(lineage=7)),
        first._replace(alarms=()),
        first._replace(quarantined=((3, 34),)),
    ]
    assert len({value(scalars) for scalars in [first, *others]}) == len(first)


def test_default_scalars_have_the_same_digest_as_missing_scalars() -> None:
    digests = [
        digest_of(FrozenState(APPLIED, (), rows, 0, 1), FOREVER)
        for rows in ((), [(SCALARS_ROW, Scalars().encode())])
    ]
    assert digests[0] == digests[1] is not None


def test_the_digest_depends_on_index_and_term_but_not_on_the_configuration() -> None:
    state = of_everything().state
    places = [APPLIED, SnapshotMeta(10, 3, b"members"), SnapshotMeta(9, 4, b"members")]
    assert len({value_of(state, applied) for applied in places}) == 3
    assert value_of(state, SnapshotMeta(9, 3, b"")) == value_of(state)


def test_a_damaged_state_has_a_special_digest() -> None:
    assert digest_of(FrozenState(APPLIED, failing(StorageDamaged), (), 0, 9), FOREVER) == Digest(
        APPLIED, UNREADABLE
    )
    damaged = [(SCALARS_ROW, b"\xc1")]
    digest = digest_of(FrozenState(APPLIED, (), damaged, 0, 9), FOREVER)
    assert digest == Digest(APPLIED, UNREADABLE)


def test_no_digest_is_returned_if_the_store_fails_during_the_computation() -> None:
    assert digest_of(FrozenState(APPLIED, failing(StorageFailed), (), 0, 9), FOREVER) is None


def failing(error: type[Exception]) -> Iterator[KeyValue]:
    yield (b"a", b"", 2, 2, 1, 0)
    raise error("no")


def test_the_computation_of_a_digest_pauses_regularly_and_can_be_stopped() -> None:
    asked, pauses = list[int](), list[float]()

    def stopped() -> bool:
        asked.append(1)
        return len(asked) == 3

    versions = ((b"%06d" % place, b"", 2, 2, 1, 0) for place in range(PARTS_AT_ONCE * 9))
    assert (
        digest_of(FrozenState(APPLIED, versions, (), 0, 9), stopped, lambda: pauses.append(1))
        is None
    )
    assert len(asked) == 3
    assert len(pauses) == 3


def test_large_values_are_hashed_in_separate_pieces() -> None:
    asked: list[int] = []
    versions = ((b"%d" % place, bytes(1 << 20), 2, 2, 1, 0) for place in range(4))
    digest_of(FrozenState(APPLIED, versions, (), 0, 9), lambda: bool(asked.append(1)))
    assert len(asked) == 4


REPLICA = """
import random, sys
sys.path[:0] = [{tests!r}]
import test_digests
for seed in range(3):
    state = test_digests.replayed(seed, 300)
    print(test_digests.value_of(state).hex(), state.keys.revision)
"""


@pytest.mark.extended
@pytest.mark.parametrize("other", [{"PYTHONHASHSEED": "1"}, {"PYTHONHASHSEED": "4242"}])
def test_the_state_does_not_depend_on_hash_seed_locale_or_time_zone(
    other: dict[str, str], replica: Callable[[dict[str, str]], str]
) -> None:
    """Hash order, locale and time of day must not affect the result of entries."""
    elsewhere = {"LC_ALL": "tr_TR.UTF-8", "LANG": "C", "TZ": "Pacific/Kiritimati", **other}
    assert replica(elsewhere) == replica({"PYTHONHASHSEED": "0", "TZ": "UTC", "LC_ALL": "C"})


@pytest.fixture
def replica() -> Callable[[dict[str, str]], str]:
    program = REPLICA.format(tests=str(Path(__file__).parent))

    def run(environment: dict[str, str]) -> str:
        path = {"PYTHONPATH": ":".join(sys.path)}
        done = subprocess.run(
            [sys.executable, "-c", program],
            env={**path, **environment},
            capture_output=True,
            text=True,
            timeout=60,
        )
        assert done.returncode == 0, done.stderr
        return done.stdout

    return run


def test_the_hash_depends_on_every_field_of_a_version() -> None:
    record: KeyValue = (b"k", b"v", 2, 3, 4, 5)
    others = [
        (b"l", *record[1:]),
        (b"k", b"w", *record[2:]),
        (b"k", b"v", 1, 3, 4, 5),
        (b"k", b"v", 2, 4, 4, 5),
        (b"k", b"v", 2, 3, 5, 5),
        (b"k", b"v", 2, 3, 4, 6),
    ]
    hashes = {hash_versions([kv], 0, 9) for kv in [record, *others]}
    assert len(hashes) == 7


def test_the_hash_distinguishes_the_end_of_a_key_from_the_start_of_its_value() -> None:
    one = hash_versions([(b"ab", b"c", 2, 2, 1, 0)], 0, 9)
    assert one != hash_versions([(b"a", b"bc", 2, 2, 1, 0)], 0, 9)


def test_visible_returns_only_versions_that_can_still_be_read() -> None:
    two, three, five = (b"k", b"", 2, 2, 1, 0), (b"k", b"", 2, 3, 2, 0), (b"k", b"", 2, 5, 3, 0)
    grave = tombstone(b"k", 6)
    versions = [two, three, five, grave]
    assert list(visible(versions, 0, 9)) == versions
    assert list(visible(versions, 4, 5)) == [three, five]
    assert list(visible(versions, 5, 6)) == [five, grave]
    assert list(visible(versions, 6, 6)) == [grave]
    assert list(visible(versions, 7, 7)) == []
    assert list(visible(versions, 0, 1)) == []
