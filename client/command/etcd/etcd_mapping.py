"""Converts etcd's flags to the settings of a node and its gateway.

Pure functions only. The nodes of an etcd cluster share `--initial-cluster` and the token. All
common values are derived from these flags. The id of a member depends on its peer URL. The ports of
its other three sockets have fixed distances to the port of this URL.
"""

import hashlib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import urlsplit

import click

from metastore.client.cluster.etcd_endpoints import Place as Place
from metastore.client.command.etcd.etcd_flags import EtcdFlags, read_flags
from metastore.transport.addresses import Address

DEFAULT_CLUSTER = "default=http://localhost:2380"
_DEFAULT_QUOTA_BYTES = 2 << 30  # the default quota of etcd, which is also the default here
KEPT_REVISIONS = 100_000  # the default of the node
_LEVELS = {"debug": "debug", "info": "info", "warn": "warning", "warning": "warning"}


@dataclass(frozen=True, slots=True)
class Plan:
    """The settings of one member: the addresses of all members by name, and its own addresses."""

    name: str
    token: str
    members: Mapping[str, Place]
    own: Place
    listen: Place
    is_new: bool

    @property
    def others(self) -> Sequence[Place]:
        return [place for name, place in self.members.items() if name != self.name]

    def node_id(self, name: str) -> int:
        """Returns the id of a founder. The id is between 2^53 and 2^63, and as random as the ids of
        etcd."""
        place = self.members[name]
        text = f"{self.token}/{name}/{place.host}:{place.port}"
        number = int.from_bytes(hashlib.blake2b(text.encode(), digest_size=8).digest(), "big")
        return number >> 2 | 1 << 61

    @property
    def cluster_name(self) -> str:
        ids = sorted(self.node_id(name) for name in self.members)
        return f"{self.token}/{'/'.join(map(str, ids))}"

    def founders(self, own_id: int) -> tuple[str, ...]:
        """Returns the items of `--members`. A member keeps its id when its peer URL changes."""
        ids = {name: self.node_id(name) for name in self.members} | {self.name: own_id}
        return tuple(f"{ids[name]}={place.addresses}" for name, place in self.members.items())


def plan_of(flags: EtcdFlags) -> Plan:
    """Derives the plan of a member from the flags. Raises click.UsageError if the flags are
    inconsistent."""
    name, urls = flags["name"], _advertised_peer_urls(flags)
    advertised = _places("initial-advertise-peer-urls", urls)
    text = flags["initial-cluster"]
    if text in ("", DEFAULT_CLUSTER):  # as in etcd, the default depends on the other flags
        text = ",".join(f"{name}={url}" for url in urls.split(","))
    members = _parse_cluster(text, flags)
    if name not in members:
        raise click.UsageError(f"--initial-cluster has no member of this node's --name, {name!r}")
    if members[name] not in advertised:
        raise click.UsageError(
            f"--initial-cluster has {name}=http://{members[name].host}:{members[name].port}, but "
            "that is missing from --initial-advertise-peer-urls"
        )
    if len(members) > 1 and not all(place.port for place in members.values()):
        raise click.UsageError("--initial-cluster: port 0 is possible for a single node only")
    state = flags["initial-cluster-state"]
    if state not in ("new", "existing"):
        raise click.UsageError(f"--initial-cluster-state {state!r}: expected new or existing")
    _check_peer_tls(flags, "https://" in (flags["listen-peer-urls"] + urls + text).lower())
    return Plan(
        name,
        flags["initial-cluster-token"],
        members,
        members[name],
        _places("listen-peer-urls", flags["listen-peer-urls"])[0],
        state == "new",
    )


def _check_peer_tls(flags: EtcdFlags, has_https: bool) -> None:
    """Raises click.UsageError if the flags request encryption between nodes that have no secret."""
    if has_https and not flags.has_keys:
        raise click.UsageError(
            "https peer URLs: nodes encrypt their traffic with a shared secret, not with TLS. Run "
            "`metastore secret create FILE`, copy the file to all members, and set "
            "METASTORE_SECRET_FILE"
        )
    if has_https:
        flags.remarks.append("https peer URLs: nodes encrypt with METASTORE_SECRET_FILE, not TLS")
    elif flags.is_on("peer-auto-tls"):
        flags.remarks.append("--peer-auto-tls has no effect: the peer URLs are http, not https")


def founders_of(name: str, initial_cluster: str, token: str) -> tuple[int, str, tuple[str, ...]]:
    """Returns the node id, the cluster id and the `--members` that `metastore etcd` uses
    for these flags. Raises click.UsageError if the flags are inconsistent."""
    flags = read_flags(["--initial-cluster", initial_cluster, "--name", name], {})
    members = _parse_cluster(initial_cluster, flags)
    if name not in members:
        raise click.UsageError(f"--initial-cluster has no member of this node's --name, {name!r}")
    own = members[name]
    plan = Plan(name, token, members, own, own, is_new=True)
    return plan.node_id(name), plan.cluster_name, plan.founders(plan.node_id(name))


def _advertised_peer_urls(flags: EtcdFlags) -> str:
    """Returns the advertised peer URLs. If only the listen URLs were given, returns those."""
    flag, listen = "initial-advertise-peer-urls", flags["listen-peer-urls"]
    if flag in flags.given or "listen-peer-urls" not in flags.given:
        return flags[flag]
    places = _places("listen-peer-urls", listen)
    return flags[flag] if Address(*places[0]).is_wildcard else listen


def _parse_cluster(text: str, flags: EtcdFlags) -> dict[str, Place]:
    members: dict[str, Place] = {}
    for part in text.split(","):
        name, equals, url = part.partition("=")
        if not equals or not name:
            raise click.UsageError(f"--initial-cluster {part!r}: expected NAME=URL")
        place = _place("initial-cluster", url)
        if name in members:
            flags.remarks.append(f"{name} has several peer URLs; only the first one is used")
        members.setdefault(name, place)
    return members


def _places(flag: str, urls: str) -> Sequence[Place]:
    return [_place(flag, url) for url in urls.split(",")]


def _place(flag: str, url: str) -> Place:
    try:
        parts = urlsplit(url)
        host, port = parts.hostname, parts.port
    except ValueError:
        host, port = None, None
    if parts.scheme not in ("http", "https") or not host or port is None:
        raise click.UsageError(f"--{flag} {url!r}: expected http://HOST:PORT or https://HOST:PORT")
    return Place(host, port)


def node_arguments(
    flags: EtcdFlags, plan: Plan, node_id: int, cluster_id: int | str
) -> Sequence[str]:
    """Returns the arguments for `metastore serve`. Raises click.UsageError for an invalid
    number."""
    arguments = ["--node-id", str(node_id), "--name", plan.name, "--data-dir", data_dir(flags)]
    arguments += ["--cluster-id", str(cluster_id)]
    arguments += ["--listen", str(Place(_bindable(plan.listen.host), plan.listen.port).addresses)]
    if plan.own.port:  # otherwise the node advertises the ports that the system assigns
        arguments += ["--address", str(plan.own.addresses)]
    if plan.is_new and plan.own.port:
        arguments += ["--members", ",".join(plan.founders(node_id))]
    elif not plan.is_new:
        arguments += ["--join", ",".join(str(place.addresses) for place in plan.others)]
    return [*arguments, *_gateway_arguments(flags), *_limits(flags)]


def data_dir(flags: EtcdFlags) -> str:
    return flags["data-dir"] or str(Path(f"{flags['name']}.etcd"))


def _bindable(host: str) -> str:
    return "127.0.0.1" if host == "localhost" else host


def _gateway_arguments(flags: EtcdFlags) -> Sequence[str]:
    arguments: list[str] = []
    for flag, option in (
        ("listen-client-urls", "--etcd"),
        ("listen-metrics-urls", "--etcd-metrics"),
    ):
        for url in filter(None, flags[flag].split(",")):
            arguments += [option, url]
    if "advertise-client-urls" in flags.given or "listen-client-urls" not in flags.given:
        arguments += ["--etcd-advertise", flags["advertise-client-urls"]]
    for flag, option in (
        ("cert-file", "--etcd-cert-file"),
        ("key-file", "--etcd-key-file"),
        ("trusted-ca-file", "--etcd-trusted-ca-file"),
    ):
        if flags[flag]:
            arguments += [option, flags[flag]]
    if flags.is_on("client-cert-auth"):
        arguments += ["--etcd-client-cert-auth", "true"]
    # As with etcd, http URLs are not encrypted.
    return [*arguments, "--etcd-auth-token", flags["auth-token"], "--insecure-plaintext", "true"]


def _limits(flags: EtcdFlags) -> Sequence[str]:
    quota = _number(flags, "quota-backend-bytes") or _DEFAULT_QUOTA_BYTES
    return [
        *("--snapshot-entries", str(max(100, _number(flags, "snapshot-count")))),
        *("--quota-bytes", str(max(0, quota))),  # in both systems, a negative value means no quota
        *("--heartbeat-ms", str(_number(flags, "heartbeat-interval"))),
        *("--election-timeout-ms", str(_number(flags, "election-timeout"))),
        *("--auto-compact-revisions", str(_kept_revisions(flags))),
        *("--sync", "never" if flags.is_on("unsafe-no-fsync") else "always"),
        *("--corruption-check-at-start", flags.values["experimental-initial-corrupt-check"]),
        *("--log-level", _LEVELS.get(flags["log-level"], "error")),
        *("--log-format", "json"),
    ]


def _kept_revisions(flags: EtcdFlags) -> int:
    retention = flags["auto-compaction-retention"]
    if retention in ("", "0"):
        return 0
    if flags["auto-compaction-mode"] == "revision":
        return _number(flags, "auto-compaction-retention")
    flags.remarks.append(
        f"--auto-compaction-retention {retention}: history is kept by revisions here, not by time: "
        f"the last {KEPT_REVISIONS}"
    )
    return KEPT_REVISIONS


def _number(flags: EtcdFlags, name: str) -> int:
    try:
        return int(flags[name])
    except ValueError:
        raise click.UsageError(f"--{name} {flags[name]!r}: expected a number") from None
