"""Joint consensus from the proposal to its end (§6 of the paper, §4.3 of the dissertation)."""

from collections.abc import Iterable

import pytest

from metastore.node.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    HeartbeatReply,
    RequestVoteReply,
    StorageApplyReply,
)
from metastore.node.raft.model import (
    APPLY_THREAD,
    Change,
    ChangeType,
    ConfigurationChange,
    ConfigurationState,
    Entry,
    EntryType,
    HardState,
    RaftRole,
    Snapshot,
    Transition,
)
from metastore.node.tests.raft.raft_network import Network
from metastore.node.tests.raft.raft_server import Server, accept

pytestmark = pytest.mark.usefixtures("storage_mode")

AUTO, IMPLICIT, EXPLICIT = Transition.AUTO, Transition.JOINT_IMPLICIT, Transition.JOINT_EXPLICIT
ADD_2 = Change(ChangeType.ADD_VOTER, 2)
LEARN_1, LEARN_2, LEARN_3 = (Change(ChangeType.ADD_LEARNER, node) for node in (1, 2, 3))


def change(*changes: Change, transition: Transition = AUTO) -> ConfigurationChange:
    return ConfigurationChange(changes, transition, b"why")


def run(server: Server) -> list[ConfigurationState]:
    """Completes all work, while the other nodes accept all appends. Returns the resulting
    configurations in order."""
    seen = [server.core.raft.configuration.to_state()]
    while server.core.has_ready():
        sent = server.complete(server.core.ready())
        server.step(*(accept(append) for append in sent if isinstance(append, AppendEntries)))
        state = server.core.raft.configuration.to_state()
        if state != seen[-1]:
            seen.append(state)
    return seen[1:]


def state(
    voters: Iterable[int],
    outgoing: Iterable[int] = (),
    learners: Iterable[int] = (),
    learners_next: Iterable[int] = (),
    auto_leave: bool = False,
) -> ConfigurationState:
    return ConfigurationState(
        tuple(voters), tuple(outgoing), tuple(learners), tuple(learners_next), auto_leave
    )


SWAP = (ADD_2, LEARN_1, LEARN_3)
TABLE = [
    (change(ADD_2), True, state([1, 2]), None),
    (change(ADD_2), False, state([1, 2]), None),
    (change(LEARN_2), False, state([1], learners=[2]), None),
    (
        change(LEARN_2, transition=EXPLICIT),
        False,
        state([1], [1], [2]),
        state([1], learners=[2]),
    ),
    (
        change(LEARN_2, transition=IMPLICIT),
        False,
        state([1], [1], [2], auto_leave=True),
        state([1], learners=[2]),
    ),
    (
        change(*SWAP),
        False,
        state([2], [1], [3], [1], auto_leave=True),
        state([2], learners=[1, 3]),
    ),
    (
        change(*SWAP, transition=EXPLICIT),
        False,
        state([2], [1], [3], [1]),
        state([2], learners=[1, 3]),
    ),
    (
        change(*SWAP, transition=IMPLICIT),
        False,
        state([2], [1], [3], [1], auto_leave=True),
        state([2], learners=[1, 3]),
    ),
]


@pytest.mark.parametrize(("proposed", "v1", "entered", "left"), TABLE)
def test_every_kind_of_change_leads_to_the_expected_configurations(
    proposed: ConfigurationChange,
    v1: bool,
    entered: ConfigurationState,
    left: ConfigurationState | None,
) -> None:
    # RawNodeProposeAndConfChange: from the single voter 1.
    server = Server(1, voters=(1,))
    server.lead()
    server.core.propose(b"something before it")
    server.core.propose_change(proposed, v1=v1)
    seen = run(server)
    kind = EntryType.CONFIGURATION_V1 if v1 else EntryType.CONFIGURATION
    assert server.log[2] == Entry(1, 3, kind, proposed.encode())
    if left is None or not entered.auto_leave:
        assert seen == [entered]
        assert server.core.raft.pending_change_index == 3
        assert server.core.last_index == 3
    if left is not None and not entered.auto_leave:
        server.core.propose_change(ConfigurationChange(context=b"manual"))
        assert run(server) == [left]
        assert ConfigurationChange.decode(server.log[3].data).context == b"manual"
    if left is not None and entered.auto_leave:
        assert seen == [entered, left]
        assert server.core.raft.pending_change_index == 4
        assert server.log[3:] == [Entry(1, 4, EntryType.CONFIGURATION)]


def test_a_leader_demoted_by_a_joint_change_completes_it_and_still_leads() -> None:
    server = Server(1, voters=(1,))
    server.lead()
    server.core.propose_change(change(*SWAP))
    run(server)
    assert server.core.role is RaftRole.LEADER
    assert server.core.raft.tracker.progress[1].is_learner
    assert not server.core.raft.is_promotable


def test_a_joint_configuration_of_a_deposed_leader_is_left_by_the_next_leader() -> None:
    # RawNodeJointAutoLeave
    server = Server(1, voters=(1,))
    server.lead()
    server.core.propose_change(change(LEARN_2, transition=IMPLICIT))
    while not (ready := server.core.ready()).committed:
        server.complete(ready)
    # The change is committed and handed out. Then the server receives a later term.
    server.step(HeartbeatReply(sender=1, to=1, term=2))
    assert server.core.role is RaftRole.FOLLOWER
    server.complete(ready)
    assert run(server) == []
    assert server.core.raft.configuration.to_state() == state([1], [1], [2], auto_leave=True)
    assert server.core.last_index == 2  # only a leader proposes to leave
    server.core.campaign()
    assert run(server) == [state([1], learners=[2])]
    assert server.log[2:] == [Entry(3, 3), Entry(3, 4, EntryType.CONFIGURATION)]


def test_a_joint_configuration_is_not_left_before_its_own_change_is_applied() -> None:
    # The entry before the change and the change itself are applied in two batches. The driver
    # applies the new configuration before it reports the first batch as applied.
    server = Server(1, voters=(1,), slow_storage=True, max_committed_bytes_per_ready=1)
    server.core.campaign()
    server.core.raft.step(RequestVoteReply(sender=1, to=1, term=1))
    server.core.propose_change(change(LEARN_2, transition=IMPLICIT))
    server.core.apply_change(change(LEARN_2, transition=IMPLICIT))
    server.core.raft.log.commit_to(2)
    server.step(StorageApplyReply(sender=APPLY_THREAD, to=1, entries=(Entry(1, 1),)))
    assert server.core.last_index == 2
    server.step(StorageApplyReply(sender=APPLY_THREAD, to=1, entries=(Entry(1, 2),)))
    assert server.core.last_index == 3


def test_a_joint_configuration_in_a_snapshot_is_left_by_the_next_leader() -> None:
    joint = state([1], [1], [2], auto_leave=True)
    server = Server(1, snapshot=Snapshot(5, 1, joint), hard_state=HardState(1, 0, 5), applied=5)
    server.core.campaign()
    assert run(server) == [state([1], learners=[2])]


def test_the_same_change_may_be_proposed_twice() -> None:
    # RawNodeProposeAddDuplicateNode, NodeProposeAddDuplicateNode
    server = Server(1, voters=(1,))
    server.lead()
    again = change(Change(ChangeType.ADD_VOTER, 1))
    for proposed in (again, again, change(ADD_2)):
        server.core.propose_change(proposed, v1=True)
        run(server)
    assert [ConfigurationChange.decode(entry.data) for entry in server.log[1:]] == [
        again,
        again,
        change(ADD_2),
    ]
    assert server.core.raft.configuration.to_state() == state([1, 2])


@pytest.mark.parametrize("leave", [False, True])
def test_an_impossible_membership_change_is_replaced_by_an_empty_entry(leave: bool) -> None:
    server = Server(1, voters=(1,))
    server.lead()
    if leave:
        server.core.propose_change(ConfigurationChange())  # not joint: nothing to leave
    else:
        server.core.propose_change(change(LEARN_2, transition=EXPLICIT))
        run(server)
        server.core.propose_change(change(ADD_2))  # joint: it must be left first
    index = server.core.last_index
    run(server)
    assert server.log[-1] == Entry(1, index)


def test_an_election_in_a_joint_configuration_needs_both_majorities() -> None:
    # §6: elections need separate majorities from both configurations.
    server = Server(1, voters=(1, 2, 3))
    server.core.apply_change(
        change(
            *(Change(ChangeType.REMOVE, node) for node in (2, 3)),
            *(Change(ChangeType.ADD_VOTER, node) for node in (4, 5)),
            transition=EXPLICIT,
        )
    )
    server.core.campaign()
    server.read()
    roles = []
    for node in (4, 5, 2):
        server.step(RequestVoteReply(sender=node, to=1, term=1))
        roles.append(server.core.role)
    assert roles == [RaftRole.CANDIDATE, RaftRole.CANDIDATE, RaftRole.LEADER]


def test_a_new_leader_leaves_a_joint_configuration_after_applying_inherited_entries() -> None:
    # The inherited entries of a new leader may contain a change. The leader may propose another
    # change only after it has applied them. Leaving a joint configuration is also a change.
    joint = ConfigurationState(voters=(1, 2), voters_outgoing=(1, 2, 3), auto_leave=True)
    server = Server(
        1,
        snapshot=Snapshot(5, 1, joint),
        log=(1, 1),
        hard_state=HardState(term=1, commit_index=5),
        max_committed_bytes_per_ready=1,
    )
    for append in server.elect():
        index = server.core.last_index
        server.step(AppendEntriesReply(sender=append.to, to=1, term=2, index=index))
    assert (server.core.role, server.core.commit_index) == (RaftRole.LEADER, 8)
    server.complete(server.core.ready())
    assert (server.core.last_applied, server.core.last_index) == (6, 8)
    server.complete(server.core.ready())
    assert (server.core.last_applied, server.core.last_index) == (7, 9)
    server.read()
    assert server.log[-1].type is EntryType.CONFIGURATION


def only_the_leader_has_applied_it() -> Network:
    """Node 1 of 1 to 5 removes 4 and 5. Node 3 has the change but no information about its commit.
    Then 1 and 2 are separated from the other nodes, which start elections.
    """
    network = Network.bootstrapped(voters=(1, 2, 3, 4, 5))
    network.elect(1)
    network.catch_up()
    network.partition((1, 2, 3), (4, 5))
    network.try_change(1, "r4 r5", transition=Transition.JOINT_IMPLICIT)
    network.wait(lambda: network[1].members != "voters=(1 2 3 4 5)", "the change")
    network.partition((1, 2), (3, 4, 5))
    network.try_propose(1, "of two of three")
    network.pass_ticks(60)
    return network


def test_the_old_majority_still_counts_until_the_joint_configuration_is_left() -> None:
    network = only_the_leader_has_applied_it()
    assert not network[1].values
    network.heal()
    network.wait(lambda: network[3].members == "voters=(1 2 3)", "it is left")
    network.wait(lambda: network.leader is not None, "somebody leads")
    network.catch_up(1, 2, 3)
