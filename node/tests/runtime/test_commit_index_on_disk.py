"""A node's commit index is written to its disk together with the entries that it appends later."""

from collections.abc import Callable

from metastore.node.raft.model import Change, ChangeType, ConfigurationChange, Entry, EntryType
from metastore.node.storage.disk import Append
from metastore.node.tests.driven_node import Runtime
from metastore.node.tests.leader_messages import append, normal, put

MakeRuntime = Callable[..., Runtime]


def commit_index_on_disk(node: Runtime) -> int:
    """Returns the highest commit index in the appends that wait for the disk."""
    states = [job.message.hard_state for job in node.disk.jobs if isinstance(job, Append)]
    return max(state.commit_index for state in states if state is not None)


def test_a_commit_index_received_without_entries_is_written_with_the_next_entry(
    make_runtime: MakeRuntime,
) -> None:
    # Scenario E1 with a restart (node/tests/raft/membership/test_single_changes.py). Without the
    # commit index, the node's disk has a membership change but not the commit of the previous one.
    # The node then uses an old configuration in elections.
    node = make_runtime((1, 2, 3))
    node.step(append([normal(2, put(b"a"))], commit=1))
    node.settle()
    node.step(append([], commit=2, prev=2))
    assert not node.disk.jobs
    node.step(append([normal(3, put(b"b"))], commit=2, prev=2))
    assert commit_index_on_disk(node) == 2


def test_the_commit_index_of_a_membership_change_is_written_immediately(
    make_runtime: MakeRuntime,
) -> None:
    """One of two nodes was removed and its directory deleted. The other node restarted before any
    further write, and then requested the removed node's vote without end.
    """
    node = make_runtime((1, 2, 3))
    removal = ConfigurationChange((Change(ChangeType.REMOVE, 3),)).encode()
    node.step(append([Entry(2, 2, EntryType.CONFIGURATION, removal)], commit=1))
    node.settle()
    node.step(append([], commit=2, prev=2))
    assert commit_index_on_disk(node) == 2


def test_the_commit_index_of_a_membership_change_is_synced_despite_a_pending_append(
    make_runtime: MakeRuntime,
) -> None:
    """The commit index was part of that append, so it was written but never synced."""
    node = make_runtime((1, 2, 3))
    removal = ConfigurationChange((Change(ChangeType.REMOVE, 3),)).encode()
    node.step(append([Entry(2, 2, EntryType.CONFIGURATION, removal)], commit=1))
    node.settle()
    node.step(append([normal(3, put(b"a"))], commit=1, prev=2))
    node.step(append([], commit=2, prev=2))
    last = node.disk.jobs[-1]
    assert isinstance(last, Append)
    assert last.message.hard_state is not None
    assert (last.must_last, last.message.hard_state.commit_index) == (True, 2)


def test_a_leader_writes_its_commit_index_with_its_next_entry(
    make_runtime: MakeRuntime,
) -> None:
    node = make_runtime((1,))
    node.core.campaign()
    node.turn()
    node.settle()
    committed = node.core.commit_index
    node.core.propose(put(b"a"))
    node.turn()
    assert committed > 1
    assert commit_index_on_disk(node) == committed
