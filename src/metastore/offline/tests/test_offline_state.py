"""The check of a stored state names the key, the lease or the revision that is inconsistent."""

from collections.abc import Sequence

import pytest

from metastore.engines.contract import SnapshotMeta, StorageDamaged
from metastore.engines.memory.records import MemoryRecords
from metastore.engines.records import KeyValue
from metastore.engines.state import State
from metastore.node.tests.data_directories import quiet
from metastore.offline.contents import StoredState
from metastore.offline.verify import check_state

A: KeyValue = (b"a", b"1", 2, 2, 1, 0)
B: KeyValue = (b"b", b"1", 3, 3, 1, 0)
LEASED_B: KeyValue = (*B[:5], 7)


class Wrong(MemoryRecords):
    """Records that return wrong versions, a wrong length or wrong changes."""

    def __init__(self, versions: Sequence[KeyValue], **wrong: object) -> None:
        super().__init__([A, B])
        self._wrong = versions
        self._length = wrong.get("length", 2)
        self._changes_shown = wrong.get("changes", [A, B])

    def versions(self):  # type: ignore[no-untyped-def]
        return iter(self._wrong)

    def changes(self, first: int, last: int):  # type: ignore[no-untyped-def]
        return iter(self._changes_shown)  # type: ignore[call-overload]

    def __len__(self) -> int:
        return int(str(self._length))


def held(records: MemoryRecords, revision: int = 3, compacted: int = 0) -> StoredState:
    state = State(records)
    state.keys.revision, state.keys.compacted_revision = revision, compacted
    return StoredState(SnapshotMeta(3, 1), state)


def test_a_consistent_state_is_described() -> None:
    sound = check_state(held(MemoryRecords([A, B])), quiet)
    assert sound.startswith("as of index 3: revision 3, compacted 0, 2 keys")


@pytest.mark.parametrize(
    ("wrong", "message"),
    [
        (held(MemoryRecords([A, B]), revision=2), "b'b' has a version of revision 3 after 0"),
        (held(MemoryRecords([A, B]), compacted=4), "compacted at 4, newest is 3"),
        (held(MemoryRecords([A, LEASED_B])), "refers to lease 7"),
        (held(Wrong([B, A])), "the key b'a' comes after b'b'"),
        (held(Wrong([A, A, B])), "has a version of revision 2 after 2"),
        (held(Wrong([A, B], length=3)), "expected 3 keys, found 2"),
        (held(Wrong([A, B], changes=[A])), "the history has 1 changes after revision 0"),
    ],
)
def test_an_inconsistent_state_is_reported_with_the_reason(
    wrong: StoredState, message: str
) -> None:
    with pytest.raises(StorageDamaged, match=message.replace("(", r"\(")):
        check_state(wrong, quiet)


def test_a_lease_with_a_key_that_does_not_exist_is_reported() -> None:
    wrong = held(MemoryRecords([A, B]))
    wrong.state.leases.add(7, 100)
    wrong.state.leases.attach(7, b"gone")
    with pytest.raises(StorageDamaged, match="lease table has 1 keys, but 0"):
        check_state(wrong, quiet)
