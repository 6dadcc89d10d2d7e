"""Voters, learners and their majorities (paper §5.2, §5.3, §6; dissertation §4).

A joint configuration has two halves, each with its own majority. changes.py computes new
configurations, and proposals.py decides when they take effect.
"""

from collections.abc import Callable, Collection, Iterable, Mapping
from enum import Enum

from msgspec import Struct

from metastore.node.raft.model import NO_LIMIT, ConfigurationState
from metastore.node.raft.progress import Inflights, Progress

# The commit index of a half without voters. An empty half must not limit the commit index.
INFINITE_INDEX = NO_LIMIT


class VoteResult(Enum):
    WON = "VoteWon"
    PENDING = "VotePending"
    LOST = "VoteLost"


def majority_vote(voters: Iterable[int], votes: Mapping[int, bool]) -> VoteResult:
    """Returns the result of the votes received so far. Returns WON if there are no voters, because
    an empty half of a joint configuration leaves the decision to the other half."""
    size = granted = missing = 0
    for voter in voters:
        size += 1
        vote = votes.get(voter)
        if vote is None:
            missing += 1
        elif vote:
            granted += 1
    quorum = size // 2 + 1
    if not size or granted >= quorum:
        return VoteResult.WON
    return VoteResult.PENDING if granted + missing >= quorum else VoteResult.LOST


def majority_commit(voters: Iterable[int], match: Callable[[int], int | None]) -> int:
    """Returns the highest index that a majority of `voters` has stored, or INFINITE_INDEX if there
    are no voters. `match` returns the last matching index of a voter, or None if this index is
    unknown."""
    indexes = sorted([match(voter) or 0 for voter in voters])
    if not indexes:
        return INFINITE_INDEX
    size = len(indexes)
    # The indexes ascend, so the last size // 2 + 1 of them belong to a majority. The lowest of
    # these is stored by the whole majority.
    return indexes[size - (size // 2 + 1)]


def joint_vote(
    voters: Iterable[int], outgoing: Iterable[int], votes: Mapping[int, bool]
) -> VoteResult:
    """Returns the result of an election in which both halves must agree."""
    results = {majority_vote(voters, votes), majority_vote(outgoing, votes)}
    if VoteResult.LOST in results:
        return VoteResult.LOST
    return VoteResult.PENDING if VoteResult.PENDING in results else VoteResult.WON


def joint_commit(
    voters: Iterable[int], outgoing: Collection[int], match: Callable[[int], int | None]
) -> int:
    """Returns the highest index that a majority of each half has stored."""
    if not outgoing:
        return majority_commit(voters, match)
    return min(majority_commit(voters, match), majority_commit(outgoing, match))


_NOBODY: frozenset[int] = frozenset()


def _listed(ids: Iterable[int]) -> str:
    return "(" + " ".join(map(str, sorted(ids))) + ")"


class Configuration(Struct, frozen=True):
    """The voters and learners of a cluster. A joint configuration has two halves, `voters` and
    `voters_outgoing`; otherwise, `voters_outgoing` is empty. No node is both a voter and a learner.
    `learners_next` contains outgoing voters that become learners when the joint configuration is
    left."""

    voters: frozenset[int] = _NOBODY
    voters_outgoing: frozenset[int] = _NOBODY
    learners: frozenset[int] = _NOBODY
    learners_next: frozenset[int] = _NOBODY
    auto_leave: bool = False

    @property
    def is_joint(self) -> bool:
        return bool(self.voters_outgoing)

    @property
    def is_singleton(self) -> bool:
        """True if there is exactly one voter, which forms a quorum alone."""
        return len(self.voters) == 1 and not self.voters_outgoing

    @property
    def all_voters(self) -> frozenset[int]:
        """All voters. For a joint configuration, these are the voters of both halves."""
        return self.voters | self.voters_outgoing if self.voters_outgoing else self.voters

    def all_ids(self) -> tuple[int, ...]:
        """Returns the ids of all voters and learners in ascending order."""
        return tuple(sorted(self.all_voters | self.learners | self.learners_next))

    def to_state(self) -> ConfigurationState:
        """Returns the configuration in the form that snapshots contain."""
        return ConfigurationState(
            tuple(sorted(self.voters)),
            tuple(sorted(self.voters_outgoing)),
            tuple(sorted(self.learners)),
            tuple(sorted(self.learners_next)),
            self.auto_leave,
        )

    def __str__(self) -> str:
        text = "voters=" + _listed(self.voters)
        if self.is_joint:
            text += " voters_outgoing=" + _listed(self.voters_outgoing)
        if self.learners:
            text += " learners=" + _listed(self.learners)
        if self.learners_next:
            text += " learners_next=" + _listed(self.learners_next)
        return text + (" auto_leave" if self.auto_leave else "")


class Tracker:
    """The current configuration, one Progress per member, and the votes of the current election.

    `progress` is in ascending order of node ids. Only `install` may replace this dictionary."""

    __slots__ = ("bytes_max", "configuration", "count_max", "progress", "votes")

    def __init__(self, count_max: int, bytes_max: int = 0) -> None:
        self.count_max = count_max
        self.bytes_max = bytes_max
        self.configuration = Configuration()
        self.progress: dict[int, Progress] = {}
        self.votes: dict[int, bool] = {}

    def new_inflights(self) -> Inflights:
        """Returns an empty window with the limits of this node."""
        return Inflights(self.count_max, self.bytes_max)

    def install(self, configuration: Configuration, progress: dict[int, Progress]) -> None:
        """Makes `configuration` the current configuration. changes.py computes both arguments."""
        self.configuration = configuration
        self.progress = dict(sorted(progress.items()))

    @property
    def ids(self) -> tuple[int, ...]:
        """The ids of all tracked nodes in ascending order."""
        return tuple(self.progress)

    def reset_votes(self) -> None:
        self.votes = {}

    def record_vote(self, node_id: int, granted: bool) -> None:
        """Records a vote. Only the first reply of each node counts, because a later reply is a
        duplicate."""
        self.votes.setdefault(node_id, granted)

    def tally(self) -> tuple[int, int, VoteResult]:
        """Returns the number of granted votes, the number of rejected votes, and the result of the
        election. Only votes of current voters count."""
        configuration = self.configuration
        voters = configuration.all_voters
        cast = [granted for node_id, granted in self.votes.items() if node_id in voters]
        granted = sum(cast)
        result = joint_vote(configuration.voters, configuration.voters_outgoing, self.votes)
        return granted, len(cast) - granted, result

    def commit_index(self) -> int:
        """Returns the highest index that a quorum has stored, regardless of the entry's term."""
        configuration = self.configuration
        matches = {node_id: progress.match_index for node_id, progress in self.progress.items()}
        return joint_commit(configuration.voters, configuration.voters_outgoing, matches.get)

    def quorum_active(self) -> bool:
        """Returns True if a quorum has replied since the last CheckQuorum. Replies of learners do
        not count."""
        configuration = self.configuration
        active = {
            node_id: node_id in self.progress and self.progress[node_id].recently_active
            for node_id in configuration.all_voters
        }
        result = joint_vote(configuration.voters, configuration.voters_outgoing, active)
        return result is VoteResult.WON
