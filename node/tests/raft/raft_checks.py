"""Checks the properties of Raft in a network of cores. Contains no tests.

The properties are election safety, log matching, leader completeness and state-machine safety.
Commit indexes and terms never decrease. Each applied index has one configuration, and quorums
intersect.
"""

from collections.abc import Iterable
from functools import lru_cache
from itertools import combinations

from metastore.node.raft.configuration import Configuration, VoteResult, joint_vote
from metastore.node.raft.model import Entry, EntryType
from metastore.node.raft.storage import LogCompacted
from metastore.node.tests.raft.raft_server import Server

# Matches the text of Broken if there are two leaders or contradictory commits.
LOST = r"both lead|without committed entry|was committed as"


class Broken(AssertionError):
    """A property of Raft is violated. The text states which one and where."""


def check(condition: bool, sentence: str) -> None:
    if not condition:
        raise Broken(sentence)


@lru_cache(maxsize=10_000)
def quorums_meet(one: Configuration, other: Configuration) -> bool:
    """Returns whether every quorum of one configuration shares a node with every quorum of the
    other.
    """
    nodes = sorted(one.all_voters | other.all_voters)
    for count in range(len(nodes) + 1):
        for chosen in combinations(nodes, count):
            rest = [node for node in nodes if node not in chosen]
            if _is_quorum(one, chosen) and _is_quorum(other, rest):
                return False
    return True


def _is_quorum(configuration: Configuration, nodes: Iterable[int]) -> bool:
    votes = dict.fromkeys(configuration.all_voters, False) | dict.fromkeys(nodes, True)
    result = joint_vote(configuration.voters, configuration.voters_outgoing, votes)
    return bool(configuration.voters) and result is VoteResult.WON


class Checks:
    """A Watcher that checks all members."""

    def __init__(self) -> None:
        self.leaders: dict[int, int] = {}  # by term
        self.committed: dict[int, tuple[Entry, int]] = {}  # with the term of its first commit
        self._entries: dict[tuple[int, int], tuple[EntryType, bytes, int]] = {}
        self._configurations: dict[int, str] = {}  # by applied index
        self.changes_of_one_log_max = 0  # uncommitted ones

    # Notifications from a member

    def wrote(self, server: Server, entries: tuple[Entry, ...]) -> None:
        """Checks log matching: an index and a term identify one entry and the entries before it."""
        for entry in entries:
            previous = server.core.raft.log.term_or_zero(entry.index - 1)
            found = (entry.type, entry.data, previous)
            known = self._entries.setdefault((entry.index, entry.term), found)
            check(known == found, f"two entries {entry.index} of term {entry.term}")

    def applied(self, server: Server, entry: Entry) -> None:
        """Checks that the same entries lead to the same configuration."""
        known = self._configurations.setdefault(entry.index, server.members)
        check(
            known == server.members,
            f"at index {entry.index} node {server.id} has {server.members}, another had {known}",
        )

    # Checks from outside

    def observe(self, server: Server) -> None:
        """Checks a member after each event."""
        raft = server.core.raft
        check(raft.term >= server.term_seen, f"the term of node {server.id} went back")
        check(raft.log.commit_index >= server.commit_seen, f"node {server.id} uncommitted")
        self._note_committed(server)
        if server.leads and self.leaders.get(raft.term) != server.id:
            self._note_leader(server)
        server.term_seen, server.commit_seen = raft.term, raft.log.commit_index
        self._count_changes(server)

    def check_one_leader(self, server: Server) -> None:
        """Checks election safety: if the server leads, no other one has led in its term."""
        if server.leads:
            term = server.core.term
            known = self.leaders.setdefault(term, server.id)
            check(known == server.id, f"nodes {known} and {server.id} both lead in term {term}")

    def _note_leader(self, server: Server) -> None:
        self.check_one_leader(server)
        term, log = server.core.term, server.core.raft.log
        for index, (entry, committed_in) in self.committed.items():
            if committed_in < term and index >= log.first_index:
                check(
                    log.match_term(index, entry.term),
                    f"node {server.id} leads in term {term} without committed entry {index}",
                )

    def _note_committed(self, server: Server) -> None:
        log, term = server.core.raft.log, server.core.term
        low = max(server.commit_seen + 1, log.first_index)
        if low > log.commit_index:
            return
        try:
            entries = log.slice(low, log.commit_index + 1)
        except LogCompacted:  # pragma: no cover - first_index was asked
            return
        for entry in entries:
            known, _ = self.committed.setdefault(entry.index, (entry, term))
            is_same = (known.term, known.type) == (entry.term, entry.type)
            check(
                is_same and known.data == entry.data,
                f"entry {entry.index} was committed as {known} and on node {server.id} as {entry}",
            )

    def compare(self, servers: Iterable[Server]) -> None:
        """Compares the members after every step. Configurations at the same commit index must have
        intersecting quorums.
        """
        by_commit: dict[int, Configuration] = {}
        for server in servers:
            raft = server.core.raft
            configuration = raft.configuration
            if not configuration.voters:
                continue
            other = by_commit.setdefault(raft.log.commit_index, configuration)
            check(
                quorums_meet(configuration, other),
                f"at commit index {raft.log.commit_index} {configuration} and {other} can decide "
                "without each other",
            )

    def _count_changes(self, server: Server) -> None:
        """Records the highest number of uncommitted changes in one log."""
        kinds = [entry.type for entry in server.uncommitted()]
        count = len(kinds) - kinds.count(EntryType.NORMAL)
        self.changes_of_one_log_max = max(self.changes_of_one_log_max, count)
