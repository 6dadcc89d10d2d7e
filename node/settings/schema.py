"""The schema of all settings of a node: name, type, default, help, and the effect of wrong values.

The help of the command line, the names of the environment variables, the keys of the file and
docs/operations/settings.md are generated from this schema. sources.py reads the sources of the
values. This module opens no files.
"""

from dataclasses import Field, dataclass, fields
from pathlib import Path
from typing import Any, TypeAlias

from metastore.node.settings.gateway import EtcdSettings, parse_listen_urls
from metastore.node.settings.values import (
    DEFAULT_CLUSTER,
    NODE_ID_MAX,
    Choice,
    ListedMember,
    number_from,
    parse_address_or_nothing,
    parse_dial,
    parse_flag,
    parse_join,
    parse_members,
    parse_name,
    parse_path,
    parse_path_or_nothing,
    setting,
)
from metastore.node.settings.values import parse_cluster_id as parse_cluster_id
from metastore.transport.addresses import (
    DEFAULT_ADDRESS,
    INPROC,
    NodeAddress,
    parse_listen_address,
    parse_listen_url,
    socket_path_or_none,
)
from metastore.transport.encryption.tokens import without_tokens
from metastore.transport.limits import (
    CONNECTIONS_MAX,
    DEFAULT_LIMITS,
    SETTING_BYTES_MAX,
    SETTING_BYTES_MIN,
    SETTING_OPERATIONS_MAX,
    RequestLimits,
)
from metastore.transport.protocol.member_ops import Role

WEEK_MS = 7 * 24 * 60 * 60 * 1000


# The election timeout must be longer than several heartbeats. Otherwise one delayed packet would
# cause an election.
HEARTBEATS_PER_ELECTION_MIN = 5


class NodeSettingsInvalid(Exception):
    """A setting cannot be used. The message contains the source, the key, the value and the
    expected value."""

    def __init__(self, source: str, key: str, value: object, expected: str) -> None:
        super().__init__(without_tokens(f"{source}: {key} = {value!r}: expected {expected}"))
        self.source = source
        self.key = key
        self.value = value
        self.expected = expected


class NetworkMissing(NodeSettingsInvalid):
    """A setting does not fit the present addresses, routes or names of this machine. They may be
    missing only for now, as after a reboot, so a later start can succeed."""


class NotAMember(NetworkMissing):
    """No entry of `members` has a name or an address of this machine. `value` lists them."""


class PackageMissing(NodeSettingsInvalid):
    """A setting needs a Python package that is not installed. `extra` is the extra that installs
    the package."""

    def __init__(self, key: str, value: str, package: str, extra: str) -> None:
        super().__init__("settings", key, value, f"the package {package}")
        self.args = (
            f"{key} needs the package {package}: run pip install 'metastore-raft[{extra}]', or "
            f"pip install '.[{extra}]' in a checkout",
        )


Origins: TypeAlias = dict[str, str]
"""Key -> the source of the value, for error messages. Keys that are missing here have their
default."""


def invalid(origins: Origins, key: str, value: object, expected: str) -> NodeSettingsInvalid:
    return NodeSettingsInvalid(origins.get(key, "default"), key, value, expected)


@dataclass(frozen=True, kw_only=True)
class Settings(EtcdSettings):
    """The checked settings of one node. Times are in milliseconds, sizes in bytes."""

    node_id: int = setting(
        number_from(1, NODE_ID_MAX),
        "The id of this node. It is rarely needed: the first members have their places in "
        "`members` as ids, the cluster numbers later ones, and the data directory keeps the id. "
        "With it, an empty node can replace a member that had another address.",
        "An empty node with the id of a member that is down takes the place of that member. A data "
        "directory accepts only its own id.",
        0,
    )
    name: str = setting(
        parse_name,
        "A name for people. `metastore member list` and etcd clients show it.",
        "Duplicate names do no harm to the cluster, but confuse operators.",
        "",
    )
    data_dir: Path = setting(  # noqa: RUF009 - returns a field
        parse_path,
        "The directory for the log, the snapshots and the identity of this node. The node creates "
        "it if it is missing.",
        "With an empty directory, the node treats its data as lost, and gets it again from the "
        "others. Never put back an older copy of the directory, which lacks acknowledged writes. "
        "A directory that another node uses is locked.",
    )
    cluster_id: int = setting(
        parse_cluster_id,
        "The name or number of the cluster. It is the same on every node.",
        "Nodes with different cluster ids refuse each other. A data directory accepts only its own"
        " cluster id.",
        parse_cluster_id(DEFAULT_CLUSTER),
    )
    cluster_name: str = setting(
        parse_name,
        "The name under which the dashboard shows the cluster, such as `production`. If it is "
        "empty, a name in `cluster_id` is used. You can change it at any time.",
        "If the nodes have different names, the dashboard shows only one of them.",
        "",
    )
    engine: str = setting(
        Choice("memory", "rocksdb"),
        "The storage engine: `memory` (write-ahead log and snapshots) or `rocksdb`.",
        "A node does not start with a data directory of the other engine. `memory` needs memory "
        "for all data.",
        "memory",
    )
    members: tuple[ListedMember, ...] = setting(
        parse_members,
        "The addresses of the first members, separated by commas: `a,b,c`. The list is the same on "
        "every node, and each node finds itself in it by the name and the addresses of its "
        "machine. The id of a member is its place in the list, unless it is written `ID=ADDRESS`. "
        "`/learner` after an address gives the member that role. If the list is "
        "empty, the node bootstraps a cluster of its own. A node without data joins the cluster "
        "that it finds at these addresses. It bootstraps a new one only if all of them have no "
        "data. Afterwards, the cluster stores the member list.",
        "If the lists of a new cluster differ, the nodes wait, and say why. A list with too few "
        "of the voters could begin a second cluster, and `metastore status` reports it.",
        (),
        item="ADDRESS,...",
    )
    join: tuple[str, ...] = setting(  # the client sockets of these nodes
        parse_join,
        "Addresses of nodes of the cluster to join, separated by commas. With this setting, the "
        "node never bootstraps a cluster. It is right at every start.",
        "If no address answers, the node retries and logs it.",
        (),
        item="ADDRESS,...",
    )
    role: str = setting(
        Choice(*Role),
        "The role at the first start: `voter` or `learner` (has all data, does not vote). "
        "Later, use `metastore member` to change the role.",
        "Learners do not protect data. With too few voters, the loss of one node "
        "stops the cluster.",
        Role.VOTER.value,
    )
    address: str = setting(
        parse_address_or_nothing,
        "The address at which others reach this node. Set it if the node cannot find itself in "
        "`members`, for example with several nodes on one machine. Without this setting, the "
        "address comes from `members` or `listen`. With `join`, it is the address of this machine "
        f"on the route to the cluster. A sole node has {DEFAULT_ADDRESS}.",
        "With a wrong address, nothing reaches the node, although it runs.",
        "",
    )
    listen: str = setting(
        parse_address_or_nothing,
        "Where the node listens, if that differs from its address, as behind NAT or in a "
        "container. `*` means all interfaces. Without a port, the ports are those of the address. "
        "Without this setting, the node listens at its address. If that is a name which does not "
        "resolve to one network interface of this machine, the node listens on all interfaces.",
        "If a port is in use, the node does not start and names the address. If others cannot "
        "reach the address, the node looks stopped.",
        "",
    )
    dial: tuple[tuple[int, str], ...] = setting(
        parse_dial,
        "Where this node reaches the peer sockets of some members, for example through a tunnel, "
        "each as `ID=HOST:PORT`, separated by commas.",
        "With a wrong address, this node cannot reach the member, although others can.",
        (),
        item="ID=ADDRESS",
    )
    secret_file: Path | None = setting(  # noqa: RUF009 - returns a field
        parse_path_or_nothing,
        "The file with the secret of the cluster (`metastore secret create`). With a secret, all "
        "connections are encrypted, and clients need a token. The node reads the file again when "
        "it changes.",
        "The node does not start if other users can read the file. It cannot reach nodes that have "
        "another secret.",
        None,
    )
    insecure: bool = setting(
        parse_flag,
        "Allows addresses that other machines can reach without a `secret_file`, although nothing "
        "is encrypted.",
        "On an open network, everybody can then read, write and vote.",
        False,
    )
    insecure_plaintext: bool = setting(
        parse_flag,
        "Allows what etcd allows with http URLs: an `etcd` URL with http that other machines can "
        "reach, and without a `secret_file` unencrypted traffic between the nodes. Unlike with "
        "`insecure`, a node without a secret then serves clients only through its gateway. "
        "`metastore etcd` sets this.",
        "Everybody who can read the traffic sees the data, the passwords and the tokens in it.",
        False,
    )
    connections_max: int = setting(
        number_from(1, 1_000_000),
        "The maximum number of clients. The node refuses further connections with an error.",
        "If the value is too small, clients are refused. If it is too large, the node can run out "
        "of descriptors or memory.",
        CONNECTIONS_MAX,
    )
    request_bytes_max: int = setting(
        number_from(SETTING_BYTES_MIN, SETTING_BYTES_MAX),
        "The maximum size of a request, and so of a value; at most 10 MiB. A write must fit the "
        "value of the leader, and that of a node or gateway through which it passes. Every member "
        "stores and serves what the leader has accepted.",
        "If the members have different values, a large write succeeds only with some leaders. "
        "Large requests delay all others, and on a slow network they can cause elections.",
        DEFAULT_LIMITS.size_bytes,
    )
    txn_operations_max: int = setting(
        number_from(1, SETTING_OPERATIONS_MAX),
        "The maximum number of comparisons of a transaction, and of operations in each branch. It "
        "applies in the same way as `request_bytes_max`.",
        "All other requests wait while a transaction is applied. Below the default, the queues and "
        "other recipes of the client can fail.",
        DEFAULT_LIMITS.txn_operations,
    )
    heartbeat_ms: int = setting(
        number_from(1, 60_000),
        "The interval between the heartbeats of the leader.",
        "Short intervals cost processor time. Long intervals need a longer election timeout.",
        200,
    )
    election_timeout_ms: int = setting(
        number_from(10, 600_000),
        "The time without a heartbeat after which the followers replace the leader. If the process "
        "of the leader ends, they do not wait for it. The value is at least "
        f"{HEARTBEATS_PER_ELECTION_MIN} heartbeats.",
        "If it is too short, a busy node starts elections. If it is too long, writes wait that "
        "long after the leader has lost its power or its network.",
        1000,
    )
    tick_ms: int = setting(
        number_from(0, 60_000),
        "The resolution of `heartbeat_ms` and `election_timeout_ms`, at most one heartbeat. 0 "
        "means 100, or one heartbeat if that is shorter.",
        "A smaller value spreads elections better and wakes the idle node more often.",
        0,
    )
    sync: str = setting(
        Choice("always", "interval", "never"),
        "When the log is synced to disk: before every acknowledgement (`always`), every "
        "`sync_interval_ms` (`interval`), or when the operating system writes it (`never`).",
        "With `interval` and `never`, a power loss can lose acknowledged writes: on a majority of "
        "the machines, or on one machine if another one fails before the first has caught up. "
        "Replicas can then differ.",
        "always",
    )
    sync_interval_ms: int = setting(
        number_from(1, 60_000),
        "The time between two syncs with `sync = interval`.",
        "With a longer interval, a power loss can lose more acknowledged writes.",
        100,
    )
    snapshot_entries: int = setting(
        number_from(100, 1_000_000_000),
        "The number of log entries after which the node makes a new snapshot.",
        "Small values make the disk busy. Large values need more memory and a longer start.",
        100_000,
    )
    snapshot_bytes: int = setting(
        number_from(1 << 16, 1 << 46),
        "The size of the log after which the node makes a new snapshot, even with fewer than "
        "`snapshot_entries` entries.",
        "See `snapshot_entries`.",
        64 << 20,
    )
    snapshot_trailing_entries: int = setting(
        number_from(0, 1_000_000_000),
        "The number of log entries that the node keeps below a snapshot, for followers that are "
        "slightly behind. The node keeps fewer if they take more than a quarter of "
        "`snapshot_bytes`.",
        "With a small value, a follower needs a whole snapshot after a short pause. A large value "
        "needs more memory.",
        5_000,
    )
    quota_bytes: int = setting(
        number_from(0, 1 << 50),
        "The maximum size of the keys and values. Above it, writes that add data are refused until "
        "the size is below 90 % of this value. The history is compacted to fit into the rest. 0 "
        "means no limit. The value of the leader applies.",
        "If the value is too small, writes fail with `database space exceeded` although there is "
        "space. If it is too large, a node can run out of memory or disk space and stop.",
        2 << 30,
    )
    auto_compact_revisions: int = setting(
        number_from(0, 1 << 50),
        "The number of revisions that the history keeps if they fit into the quota. When there are "
        "twice as many, the leader compacts the history to this length. 0 turns the compaction "
        "by number and by size off. The value of the leader applies.",
        "With a small value, watches and reads of old revisions fail with `compacted` after a "
        "short interruption. With 0, old versions count against the quota, and fill it.",
        100_000,
    )
    auto_compact_interval_ms: int = setting(
        number_from(0, WEEK_MS),
        "If this is not 0, the leader compacts to `auto_compact_revisions` at this interval, and "
        "not when there are twice as many. So a burst of writes rarely ends a paged read. etcd "
        "uses 300000. The value of the leader applies.",
        "With a long interval, the history needs more space.",
        0,
    )
    auto_compact_ms: int = setting(
        number_from(0, 1 << 50),
        "The age at which the history is compacted, as with etcd's periodic compaction. Revisions "
        "stay up to a tenth longer, and ages count from the start of the node. To keep all younger "
        "ones, set `auto_compact_revisions` to 0. 0 means no limit on the age. The value of the "
        "leader applies.",
        "See `auto_compact_revisions`.",
        0,
    )
    rocksdb_binding: str = setting(
        Choice("rocksdict", "rocksdb"),
        "The Python binding of the `rocksdb` engine.",
        "If the binding is not installed, the node does not start and prints how to install it.",
        "rocksdict",
    )
    rocksdb_cache_bytes: int = setting(
        number_from(1 << 20, 1 << 46),
        "The cache of the `rocksdb` engine for blocks that were read.",
        "With a small cache, reads wait for the disk. With a large one, the machine can run out of"
        " memory.",
        64 << 20,
    )
    rocksdb_write_buffer_bytes: int = setting(
        number_from(1 << 16, 1 << 40),
        "The memory of the `rocksdb` engine for recent writes, for each kind of data.",
        "Small buffers create many small files, which RocksDB has to merge. Large buffers need "
        "more memory.",
        16 << 20,
    )
    log_level: str = setting(
        Choice("debug", "info", "warning", "error"),
        "The lowest level of events that are logged.",
        "`debug` logs every dropped message. `error` hides elections.",
        "info",
    )
    log_format: str = setting(
        Choice("console", "json"),
        "The format of the log on standard error: `console` for people, or `json` with one object "
        "per line.",
        "A log collector that expects JSON cannot read console lines.",
        "console",
    )
    corruption_check_ms: int = setting(
        number_from(0, WEEK_MS),
        "The interval between two comparisons of all replicas. A replica that differs from the "
        "majority stops serving clients until it is replaced. 0 means that only `metastore check` "
        "starts a comparison. The value of the leader applies.",
        "With a short interval, the nodes read all their data very often. With a long one or 0, a "
        "damaged replica serves clients for longer.",
        600_000,
    )
    corruption_check_at_start: bool = setting(
        parse_flag,
        "Requests a comparison of all replicas when this node has caught up after its start.",
        "With large data, every start of a node makes all nodes read all their data once.",
        False,
    )
    metrics: tuple[str, ...] = setting(
        parse_listen_urls,
        "The URLs at which this node serves /metrics for Prometheus and /health for probes, each as"
        " http://HOST:PORT or https://HOST:PORT. This needs no gateway.",
        "If the port is in use, the node does not start and names the address.",
        (),
        item="URL",
    )
    metrics_cert_file: Path | None = setting(  # noqa: RUF009 - returns a field
        parse_path_or_nothing,
        "The certificate for `metrics` with https. The node reads it again when it changes.",
        "Clients that do not trust the certificate cannot connect.",
        None,
    )
    metrics_key_file: Path | None = setting(  # noqa: RUF009 - returns a field
        parse_path_or_nothing,
        "The private key of this certificate.",
        "See `metrics_cert_file`.",
        None,
    )

    # No setting: `node_id` as it was given. checks.complete may fill in `node_id` from `members`.
    demanded_id: int = 0
    # No setting: `address` is that of the route to `join`, so the next start can find another one.
    is_address_routed: bool = False

    @property
    def initial_members(self) -> tuple[ListedMember, ...]:
        """Returns the members that bootstrap a new cluster. Returns an empty tuple if this node
        joins an existing cluster."""
        return () if self.join else self.members

    @property
    def has_network(self) -> bool:
        """Whether the node has an address, which is False only after checks.without_network."""
        return bool(self.listen)

    @property
    def binds(self) -> NodeAddress:
        """Returns where the four sockets listen. Valid only after checks.complete."""
        if not self.has_network:
            return NodeAddress(*(INPROC + name for name in NodeAddress._fields))
        return parse_listen_address(self.listen)

    @property
    def listening_addresses(self) -> tuple[str, ...]:
        """Returns the addresses at which the node and its gateway listen. Valid only after
        checks.complete."""
        urls = (*self.metrics, *self.etcd, *self.etcd_metrics)
        of_urls = (u if socket_path_or_none(u) else str(parse_listen_url(u).address) for u in urls)
        return tuple(dict.fromkeys((*(self.binds if self.has_network else ()), *of_urls)))

    @property
    def own_member(self) -> ListedMember:
        """Returns this node with its advertised addresses. Valid only after
        checks.complete."""
        addresses = parse_listen_address(self.address) if self.has_network else ("",) * 4
        return ListedMember(self.node_id, *addresses, role=self.role)

    @property
    def serves_only_gateway(self) -> bool:
        """Whether the client socket refuses strangers without keys (access/unauthenticated.py)."""
        return self.insecure_plaintext and not self.insecure and self.secret_file is None

    @property
    def has_open_gateway(self) -> bool:
        """Whether the gateway serves anonymous callers although the cluster has a secret."""
        return bool(self.etcd) and self.etcd_insecure_anonymous and self.secret_file is not None

    @property
    def request_limits(self) -> RequestLimits:
        return RequestLimits(self.request_bytes_max, self.txn_operations_max)

    @property
    def heartbeat_ticks(self) -> int:
        return max(1, self.heartbeat_ms // self.tick_ms)

    @property
    def election_timeout_ticks(self) -> int:
        return -(-self.election_timeout_ms // self.tick_ms)


def schema() -> tuple[Field[Any], ...]:
    """Returns all settings, with those of the gateway last."""
    of_gateway = fields(EtcdSettings)
    of_node = [entry for entry in fields(Settings)[len(of_gateway) :] if entry.metadata]
    return (*of_node, *of_gateway)
