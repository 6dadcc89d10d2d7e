"""Collects the details of a node's status once per tick, on the loop."""

from collections.abc import Container, Iterator

from metastore.node.monitoring.status_board import Details, PeerStatus
from metastore.node.raft.model import Role
from metastore.node.runtime.node import Node
from metastore.node.services.space import Space
from metastore.transport.protocol.schema import Alarm

NEARLY_FULL = 0.9  # the share of the quota from which the status warns
_CORRUPT = (
    "CORRUPT: the replicas differ, and no majority says which are right; "
    "writes are refused: see `metastore check`"
)


def store_alarm(alarm: int, space: Space) -> str:
    """Returns what the alarm means, and after a semicolon what the operator must do."""
    if alarm == Alarm.NOSPACE:
        return (
            f"NOSPACE: the store has {space.used_bytes} bytes, quota_bytes is {space.quota_bytes}, "
            f"and writes are refused; {_how_to_get_space(space)}"
        )
    return _CORRUPT if alarm == Alarm.CORRUPT else f"alarm {alarm}"


def full_soon_or_none(space: Space) -> str | None:
    """Returns a warning if the store will soon refuse writes."""
    if not space.quota_bytes or space.used_bytes <= NEARLY_FULL * space.quota_bytes:
        return None
    return (
        f"the store has {space.used_bytes} bytes, and writes will be refused above quota_bytes = "
        f"{space.quota_bytes}; {_how_to_get_space(space)}"
    )


def _how_to_get_space(space: Space) -> str:
    if space.is_compacted_automatically:
        return "delete keys, or raise quota_bytes on all nodes"
    return (
        "delete keys and run `metastore compact REVISION` with the revision of the last deletion, "
        "or raise quota_bytes on all nodes"
    )


def details_of(node: Node) -> Details:
    raft = node.core.raft
    progress_by_id = raft.tracker.progress if raft.role is Role.LEADER else {}
    first_index = node.core.first_index
    security = node.security
    # A peer that needs an older entry than this one can only continue with a snapshot.
    need_snapshot = {
        node_id for node_id, peer in progress_by_id.items() if peer.match_index + 1 < first_index
    }
    own_id = node.settings.node_id
    configuration = raft.configuration
    return Details(
        founding=node.address_book.founding or (),
        cluster_version=node.members.cluster_version,
        voters=sorted(configuration.voters),
        voters_outgoing=sorted(configuration.voters_outgoing),
        learners=sorted(configuration.learners),
        alive=sorted(node.members.presence.alive()),
        silent=node.health.silent(),
        leaderless_s=0.0 if node.core.hears_leader else node.health.leaderless_s(),
        progress=[
            PeerStatus(
                node_id,
                progress.match_index,
                progress.next_index,
                progress.state.value,
                progress.recently_active,
                progress.is_learner,
            )
            for node_id, progress in progress_by_id.items()
            if node_id != own_id
        ],
        first_index=first_index,
        last_index=node.core.last_index,
        snapshot_index=node.recovered.mirror.newest.index,
        log_bytes=node.raft_log.size_bytes(),
        key_count=node.store.key_count,
        revision=node.store.revision,
        compacted_revision=node.store.compacted_revision,
        size_bytes=node.store.size_bytes,
        used_bytes=node.space.used_bytes,
        lease_count=len(node.leases),
        watch_count=node.watches.count,
        engine_limits=getattr(node.store, "limits", ()),  # only RocksDB stores have limits
        sync_latency=node.disk.latencies.summary(),
        secrets=() if security is None else [s.fingerprint for s in security.file.secrets],
        fenced=sorted({node_id for node_id, _ in node.store.fenced}),
        alarms=[*_alarms(node), *_unsent_snapshots(node, need_snapshot)],
        waits_for=node.readiness.waits_for(),
        counters=_counters(node),
    )


def _alarms(node: Node) -> list[str]:
    alarms = [
        f"node {node_id} refuses this node: {reason}; see the log of this node"
        for node_id, reason in sorted(node.sockets.peers.refusals.items())
    ]
    alarms += (
        f"two processes use the id of node {node_id}, and the other nodes refuse one of "
        "them; stop the copy, then restart the node. To use the copied machine as well, "
        "start it with an empty data_dir and --join"
        for node_id in node.sockets.peers.duplicates
    )
    for node_id, _ in node.store.fenced:
        if node_id != node.settings.node_id:
            cause = "its data differ from those of the other replicas"
            alarms.insert(0, f"node {node_id} is fenced: {cause}; start it with an empty data_dir")
    alarms[:0] = node.health.problems()
    if not node.store.alarms and (warning := full_soon_or_none(node.space)) is not None:
        alarms.insert(0, warning)
    for alarm in node.store.alarms:
        alarms.insert(0, store_alarm(alarm, node.space))
    if node.fence.is_fenced:
        alarms.insert(0, f"FENCED: {node.fence.reason}")
    if node.security is not None and node.security.problem:
        alarms.insert(0, node.security.problem)
    if node.lost_tail.is_missing:
        alarms.insert(
            0,
            f"index {node.lost_tail.committed_once} was committed once, but the log ends "
            "before it: this node neither votes nor leads until it has it again",
        )
    alarms += node.health.lossy()
    alarms += _short_list(node)
    if not node.members.membership.index:
        alarms.insert(0, f"this node has no data, and waits for {node.readiness.waits_for()}")
    elif not node.core.leader_id:
        if unknown := node.address_book.without_address():
            ids = ", ".join(map(str, unknown))
            text = f"the addresses of these members are not known: {ids}"
            alarms.insert(0, f"{text}; add them to the setting `members` of this node")
        alarms.insert(0, "no leader is known: is a majority of the voters running and reachable?")
    return alarms


def _short_list(node: Node) -> Iterator[str]:
    """Yields an alarm if the members in the settings could lose their disks while the cluster goes
    on. They would then bootstrap a second cluster."""
    listed, voters = len(node.settings.founders), len(node.members.membership.voter_ids)
    if 0 < listed < voters and (listed < 3 or 2 * listed <= voters):
        yield (
            f"the setting `members` of node {node.settings.node_id} names {listed} of the {voters} "
            "voters, so it could begin a second cluster after the loss of its disk; list all "
            "members there, and restart the node"
        )


def _unsent_snapshots(node: Node, need_snapshot: Container[int]) -> Iterator[str]:
    for node_id, reason in node.health.unsent():
        if node_id in need_snapshot:
            yield (
                f"node {node_id} needs a snapshot, but none reaches it: {reason}; check the "
                "snapshot address, the free disk space and the log of that node"
            )


def _counters(node: Node) -> dict[str, int]:
    """Returns all counters by flat names with dots. Dropped messages and refusals are counted by
    peer and reason."""
    counters: dict[str, int] = {
        "loop.lag_ms_max": round(node.health.lag_s_max * 1000),
        "elections.seen": node.health.election_count,
        "store.puts": node.store.write_counts[0],
        "store.deletes": node.store.write_counts[1],
        "proposals.pending": len(node.writes.pending),
        "proposals.failed": node.writes.failed_count,
        "reads.pending": len(node.reads.pending),
        "appends.outstanding": node.disk.outstanding,
        "checks.clients_refused": node.fence.refused_count,
    }
    if node.health.free_bytes is not None:
        counters["disk.free_bytes"] = node.health.free_bytes
    for peer, count in sorted(node.filter.malformed.items()):
        counters[f"peers.malformed.{peer}"] = count
    _flatten("peers", node.sockets.peers.counters(), counters)
    _flatten("snapshots", node.sockets.receiver.counters(), counters)
    _flatten("watches", node.watches.counters(), counters)
    _flatten("checks", node.checker.counters(), counters)
    _flatten("clients", node.sockets.clients.counters(), counters)
    _flatten("access", node.admission.counters(), counters)
    _flatten("keys", node.sockets.handshakes.counters(), counters)
    return counters


def _flatten(name: str, value: object, into: dict[str, int]) -> None:
    if isinstance(value, dict):
        for key, inner in value.items():
            _flatten(f"{name}.{key}", inner, into)
    elif isinstance(value, int):
        into[name] = value
