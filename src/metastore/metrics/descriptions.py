"""The names, types, labels and help texts of all metrics.

A metric of etcd has etcd's name if its meaning is the same, so that etcd's dashboards and alert
rules work. All other names begin with `metastore_`. As a command, this module prints the table of
docs/operations/metrics.md: `python -m metastore.metrics.descriptions`.
"""

from collections.abc import Iterator, Sequence
from typing import Literal, NamedTuple

type Kind = Literal["gauge", "counter", "histogram"]


class Description(NamedTuple):
    """`name` is the complete name, with the suffix `_total` of a counter."""

    name: str
    kind: Kind
    help: str
    labels: Sequence[str] = ()


# Reported by nodes, and by each gateway for its node.
OF_NODES = (
    Description("etcd_server_has_leader", "gauge", "1 if a leader is known, otherwise 0."),
    Description("etcd_server_is_leader", "gauge", "1 if this node is the leader, otherwise 0."),
    Description("etcd_server_is_learner", "gauge", "1 if this node is a learner, otherwise 0."),
    Description(
        "etcd_server_id", "gauge", "Always 1. The label is the hex node id.", ["server_id"]
    ),
    Description(
        "etcd_server_leader_changes_seen_total",
        "counter",
        "Number of leader changes that this node has seen.",
    ),
    # etcd has these two as gauges, too, although their names end in _total.
    Description(
        "etcd_server_proposals_committed_total", "gauge", "Index of the last committed log entry."
    ),
    Description(
        "etcd_server_proposals_applied_total", "gauge", "Index of the last applied log entry."
    ),
    Description(
        "etcd_server_proposals_pending",
        "gauge",
        "Number of log entries with client writes that have not been applied yet.",
    ),
    Description(
        "etcd_server_proposals_failed_total",
        "counter",
        "Number of proposed writes that are not known to have succeeded.",
    ),
    Description(
        "etcd_server_quota_backend_bytes",
        "gauge",
        "Size of the store above which writes are refused. 0 means no limit.",
    ),
    Description("etcd_mvcc_db_total_size_in_bytes", "gauge", "Size of the store in bytes."),
    Description(
        "etcd_mvcc_db_total_size_in_use_in_bytes",
        "gauge",
        "Same as the total size, because there is nothing to defragment.",
    ),
    Description(
        "metastore_quota_used_bytes",
        "gauge",
        "Bytes that count against the quota. The history counts only if automatic compaction is "
        "disabled.",
    ),
    Description("etcd_mvcc_put_total", "counter", "Number of puts that this node has applied."),
    Description(
        "etcd_mvcc_delete_total", "counter", "Number of deletes that this node has applied."
    ),
    Description(
        "etcd_mvcc_range_total",
        "counter",
        "Number of key reads on this node. Each page of a large read counts separately.",
    ),
    Description(
        "etcd_mvcc_txn_total", "counter", "Number of transactions that this node has executed."
    ),
    Description("etcd_debugging_mvcc_keys_total", "gauge", "Number of keys."),
    Description("etcd_debugging_mvcc_current_revision", "gauge", "Current revision of the store."),
    Description("etcd_debugging_mvcc_compact_revision", "gauge", "Last compacted revision."),
    Description("etcd_debugging_mvcc_watcher_total", "gauge", "Number of watches on this node."),
    Description(
        "etcd_disk_wal_fsync_duration_seconds",
        "histogram",
        "Latency of log syncs.",
    ),
    Description(
        "etcd_disk_backend_commit_duration_seconds",
        "histogram",
        "Time to apply a group of committed entries to the store.",
    ),
    Description(
        "etcd_network_peer_round_trip_time_seconds",
        "histogram",
        "Round-trip time of this leader's heartbeats. The label is the hex node id.",
        ["To"],
    ),
    Description(
        "etcd_network_peer_sent_failures_total",
        "counter",
        "Number of messages that could not be sent to a member. The label is the hex node id.",
        ["To"],
    ),
    Description(
        "metastore_request_duration_seconds",
        "histogram",
        "Time from the arrival of a request to its reply, on the node that serves it.",
        ["kind"],
    ),
    Description(
        "metastore_entry_writes", "histogram", "Number of writes batched into one log entry."
    ),
    Description(
        "metastore_info", "gauge", "Always 1. The labels describe the node.", ["version", "engine"]
    ),
    Description(
        "metastore_alarm",
        "gauge",
        "1 while this alarm is active, otherwise 0.",
        ["alarm"],
    ),
    Description(
        "metastore_available", "gauge", "1 if a write through this node can succeed, otherwise 0."
    ),
    Description(
        "metastore_finding",
        "gauge",
        "Always 1. One series for each finding of this node, with the ids of the affected nodes.",
        ["rule", "severity", "nodes"],
    ),
    Description(
        "metastore_activity_findings",
        "gauge",
        "Number of jobs, queues or locks with this finding of `metastore doctor`.",
        ["rule"],
    ),
    Description(
        "metastore_activity_partial",
        "gauge",
        "1 if the store is too large for the node to read all jobs and queues, otherwise 0.",
    ),
    Description(
        "metastore_certificate_expiry_timestamp_seconds",
        "gauge",
        "Expiry time of the certificate configured in this setting, in Unix seconds.",
        ["setting"],
    ),
    Description("metastore_backups_total", "counter", "Number of backups that this node has sent."),
    Description(
        "metastore_missing_members",
        "gauge",
        "Number of members that this node is not hearing from. Complete only on the leader.",
    ),
    Description(
        "metastore_peer_lag_entries",
        "gauge",
        "Number of log entries by which a member lags. Reported only by the leader.",
        ["peer"],
    ),
    Description(
        "metastore_loop_lag_seconds_max",
        "gauge",
        "Longest time since startup during which the node served no requests.",
    ),
    Description("metastore_log_bytes", "gauge", "Size of the log on disk."),
    Description(
        "metastore_disk_free_bytes", "gauge", "Free space on the disk of the data directory."
    ),
    Description(
        "metastore_clients",
        "gauge",
        "Number of client, gateway and node connections that were active in the last minute.",
    ),
    Description("metastore_leases", "gauge", "Number of leases."),
    Description(
        "metastore_refused_total",
        "counter",
        "Number of requests, messages and connections that were refused or dropped, by reason.",
        ["reason"],
    ),
)

# Not "namespace", a label that Prometheus itself sets in Kubernetes.
_QUEUE = ("queue_namespace", "queue")
OF_QUEUES = (
    Description(
        "metastore_queue_messages",
        "gauge",
        "Number of messages in a queue. The state is `ready`, `blocked`, `delayed`, `taken` or "
        "`dead`.",
        (*_QUEUE, "state"),
    ),
    Description(
        "metastore_queue_oldest_ready_age_seconds",
        "gauge",
        "Time for which the oldest ready message has been due, or 0 if no message is ready.",
        _QUEUE,
    ),
    Description(
        "metastore_queue_oldest_blocked_age_seconds",
        "gauge",
        "Time for which the oldest blocked message has waited in its group, or 0 without one.",
        _QUEUE,
    ),
    Description(
        "metastore_queue_paused", "gauge", "1 if the queue is paused, otherwise 0.", _QUEUE
    ),
    Description(
        "metastore_queues_omitted",
        "gauge",
        "Number of queues that have messages but no gauges, because there are too many queues.",
    ),
)

_METHOD = ("grpc_type", "grpc_service", "grpc_method")
OF_GATEWAYS = (
    Description(
        "etcd_server_version",
        "gauge",
        "Always 1. The label is the etcd API version.",
        ["server_version"],
    ),
    Description(
        "etcd_cluster_version",
        "gauge",
        "Always 1. The label is the etcd version that the cluster corresponds to.",
        ["cluster_version"],
    ),
    Description("etcd_server_health_success", "gauge", "Number of successful health checks."),
    Description("etcd_server_health_failures", "gauge", "Number of failed health checks."),
    Description(
        "grpc_server_started_total", "counter", "Number of calls that were started.", _METHOD
    ),
    Description(
        "grpc_server_handled_total",
        "counter",
        "Number of calls that were completed.",
        (*_METHOD, "grpc_code"),
    ),
    Description(
        "grpc_server_handling_seconds", "histogram", "Duration of the completed calls.", _METHOD
    ),
    Description(
        "etcd_network_client_grpc_received_bytes_total",
        "counter",
        "Bytes received in messages from clients.",
    ),
    Description(
        "etcd_network_client_grpc_sent_bytes_total",
        "counter",
        "Bytes sent in messages to clients.",
    ),
)

# prometheus_client measures these. The texts are only for the documentation.
OF_PROCESSES = (
    Description("process_cpu_seconds_total", "counter", "CPU time of the process."),
    Description("process_resident_memory_bytes", "gauge", "Resident memory of the process."),
    Description("process_virtual_memory_bytes", "gauge", "Virtual memory of the process."),
    Description("process_open_fds", "gauge", "Number of open file descriptors."),
    Description("process_max_fds", "gauge", "Maximum number of open file descriptors."),
    Description(
        "process_start_time_seconds", "gauge", "Start time of the process, in Unix seconds."
    ),
)

BY_NAME = {one.name: one for one in (*OF_NODES, *OF_QUEUES, *OF_GATEWAYS, *OF_PROCESSES)}


def table() -> str:
    """Returns the table of all metrics in Markdown."""
    return "\n".join(_lines()) + "\n"


def _lines() -> Iterator[str]:
    for title, descriptions in (
        ("Nodes, and gateways on behalf of their node", OF_NODES),
        ("Nodes only", OF_QUEUES),
        ("Gateways only", OF_GATEWAYS),
        ("Node or gateway process", OF_PROCESSES),
    ):
        yield from (f"### {title}", "", "| metric | type | meaning |", "|---|---|---|")
        for one in descriptions:
            labels = "{" + ", ".join(one.labels) + "}" if one.labels else ""
            yield f"| `{one.name}{labels}` | {one.kind} | {one.help} |"
        yield ""


if __name__ == "__main__":
    import sys

    sys.stdout.write(table())
