"""Plans a recovery with one stopped node, and checks whether the recovery is allowed.

The module only reads.
"""

import secrets
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from metastore.engines.contract import LogRecord, RecoveredLog, SnapshotMeta
from metastore.engines.state import State
from metastore.node.member_record import MemberRecord, Membership
from metastore.node.offline.contents.opening import open_contents
from metastore.node.offline.contents.read_only_files import Progress
from metastore.node.offline.members import membership_after, membership_of
from metastore.node.raft.model import ConfigurationState, EntryType
from metastore.node.storage.identity import Identity
from metastore.transport.peers.peer_handshake import BootstrapId
from metastore.transport.protocol.member_ops import Role

# The distance between the highest known index and the start of the new log. The lost nodes may have
# written more entries than this node has. Lease ids are derived from indexes, and no id may be used
# twice.
INDEX_MARGIN = 1_000_000


class Refused(Exception):
    """Raised if the recovery is not allowed. Nothing was changed. The message has the reason."""


@dataclass(frozen=True, slots=True)
class Plan:
    """The planned recovery of a node, which has not changed anything yet.

    `before` is the member list at the last index that is certainly committed. `others` are all
    other voters. `gone` is the highest commit index that this node ever stored if its log ends
    before that index, else 0. `is_fenced` is true if the other replicas found that the data of this
    node differ from theirs.
    """

    identity: Identity
    before: Membership
    others: tuple[MemberRecord, ...]
    last_index: int
    last_term: int
    commit_index: int
    gone: int
    after: SnapshotMeta
    is_fenced: bool

    @property
    def removed(self) -> tuple[int, ...]:
        return tuple(sorted(set(Membership.decode(self.after.configuration).removed)))

    def sentences(self) -> list[str]:
        """Describes for the operator what the disk has, what will happen, and what may be lost."""
        voters = ", ".join(map(str, sorted(self.before.voter_ids)))
        others = ", ".join(str(member.node_id) for member in self.others)
        sentences = [
            f"node {self.identity.node_id} of cluster {self.identity.cluster_id}; voters so far: "
            f"{voters}",
            f"its log goes to index {self.last_index} of term {self.last_term}; committed for "
            f"certain: up to index {self.commit_index}",
        ]
        if self.is_fenced:
            sentences.append(
                f"WARNING: node {self.identity.node_id} is fenced: its data differ from those of "
                "the other replicas, and would be the only ones from now on; rather use another "
                "voter's disk if one is left"
            )
        if beyond := self.last_index - self.commit_index:
            sentences.append(
                f"kept: the {beyond} entries after that as well, whether or not they were ever "
                "committed; a client may see a write happen that it never got an answer to"
            )
        if self.gone:
            sentences.append(
                f"lost: entries {self.last_index + 1} to {self.gone}, which were committed once "
                "and are missing on this disk"
            )
        sentences.append(
            f"lost: whatever {others} acknowledged and this node does not have, at least all after "
            f"index {self.last_index}, if anything; this cannot be determined"
        )
        ids = ", ".join(map(str, self.removed))
        sentences.append(
            f"afterwards node {self.identity.node_id} is the only member; removed permanently: "
            f"{ids}. Never start their directories again"
        )
        return sentences


def make_plan(path: Path, identity: Identity, progress: Progress, *, is_forced: bool) -> Plan:
    """Plans the recovery of a data directory that the caller has locked. Raises Refused, and what
    open_contents raises."""
    with open_contents(path, identity.engine, progress) as contents:
        log, (applied, state) = contents.log(), contents.stored()
        start = max(applied, log.snapshot, key=lambda meta: meta.index)
        entries = [entry for entry in log.entries if entry.index > start.index]
        is_fenced = _is_fenced(identity, state, entries)
    if not start.index:
        if identity.has_log and not identity.joined:
            raise Refused("this node has lost its log and its data; use another disk")
        raise Refused("this node has never been part of a cluster; there is nothing to recover")
    last = entries[-1] if entries else start
    commit = max(log.hard_state[2], start.index)
    before = _membership(start, [entry for entry in entries if entry.index <= commit])
    latest = _membership(start, entries)
    _check(identity.node_id, before, latest, is_forced=is_forced)
    voters = before.voter_ids | latest.voter_ids
    return Plan(
        identity,
        before,
        tuple(_record(before, latest, node_id) for node_id in sorted(voters - {identity.node_id})),
        last.index,
        last.term,
        commit,
        log.committed_once if log.committed_once > last.index else 0,
        _new_start(identity, log, (last.index, last.term), (before, latest)),
        is_fenced,
    )


def _is_fenced(identity: Identity, state: State, entries: Sequence[LogRecord]) -> bool:
    """Applies all entries in memory first, because the fence may be only in the log."""
    for entry in entries:
        if entry.type == EntryType.NORMAL:
            state.apply(entry)
    return (identity.node_id, identity.directory_id) in state.alarms.fenced()


def _membership(start: SnapshotMeta, entries: list[LogRecord]) -> Membership:
    membership = membership_of(start, "the record of the members")
    for entry in entries:
        if entry.type != EntryType.NORMAL:
            membership = membership_after(membership, entry)
    return membership


def _check(node_id: int, before: Membership, latest: Membership, *, is_forced: bool) -> None:
    if node_id in before.removed:
        raise Refused(f"node {node_id} was removed from the cluster and must not come back")
    member = latest.get(node_id) or before.get(node_id)
    if member is not None and member.role == Role.WITNESS:
        raise Refused(f"node {node_id} is a witness and holds no data; use a node that does")
    if before.voter_ids == latest.voter_ids == {node_id}:
        raise Refused(
            f"node {node_id} is the only voter already, so no quorum is lost: just start it"
        )
    votes = node_id in before.voter_ids | latest.voter_ids
    if not votes and not is_forced:
        raise Refused(
            f"node {node_id} is not a voter, so it may lack acknowledged writes; use a "
            "voter, or repeat with --force if no voter's disk is left"
        )


def _record(before: Membership, latest: Membership, node_id: int) -> MemberRecord:
    unknown = MemberRecord(node_id, Role.VOTER.value, "", "", "", "")
    return latest.get(node_id) or before.get(node_id) or unknown


def _new_start(
    identity: Identity,
    log: RecoveredLog,
    last_entry: tuple[int, int],
    records: tuple[Membership, Membership],
) -> SnapshotMeta:
    """Returns the start of the new log. The term is higher than in the old log, and no node has
    voted in it."""
    node_id, (last_index, last_term) = identity.node_id, last_entry
    term = max(last_term, log.hard_state[0])
    index = max(last_index, log.committed_once) + INDEX_MARGIN
    removed_ids = {member.node_id for record in records for member in record.members}
    for record in records:
        removed_ids.update(record.removed, record.leaving, record.active_ids)
    removed_ids.discard(node_id)
    own_member = replace(
        _record(*records, node_id), role=Role.VOTER.value, directory_id=identity.directory_id
    )
    configuration = ConfigurationState(voters=(node_id,))
    # If two nodes of the same cluster are recovered, they form two clusters. The random number
    # distinguishes these clusters.
    bootstrap = BootstrapId(1 + secrets.randbelow((1 << 64) - 1), identity.directory_id)
    removed = tuple(sorted(removed_ids))
    membership = Membership(
        configuration,
        (own_member,),
        removed,
        index,
        bootstrap=bootstrap,
        recovered_from=(records[1].bootstrap.origin, *last_entry),
    )
    return SnapshotMeta(index, term + 1, membership.encode())
