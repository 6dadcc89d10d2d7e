"""Parses the flags and ETCD_* variables of etcd, and defines how MetaStore treats each of them.

Used by etcd.py. The syntax is that of Go: one dash or two, `=` or a space, and a switch without a
value is true. As in etcd, the command line has priority over the environment. This module does not
depend on the node.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

import click

ENVIRONMENT = "ETCD_"
_TRUE, _FALSE = ("true", "1", "t"), ("false", "0", "f")

# Flags that have an effect, with etcd's defaults. A default is "" if it depends on another flag.
USED: Mapping[str, str] = {
    "name": "default",
    "data-dir": "",
    "listen-client-urls": "http://localhost:2379",
    "advertise-client-urls": "http://localhost:2379",
    "listen-peer-urls": "http://localhost:2380",
    "initial-advertise-peer-urls": "http://localhost:2380",
    "initial-cluster": "",
    "initial-cluster-token": "etcd-cluster",
    "initial-cluster-state": "new",
    "listen-metrics-urls": "",
    "snapshot-count": "100000",
    "quota-backend-bytes": "0",
    "heartbeat-interval": "100",
    "election-timeout": "1000",
    "auto-compaction-mode": "periodic",
    "auto-compaction-retention": "0",
    "auth-token": "simple",
    "cert-file": "",
    "key-file": "",
    "trusted-ca-file": "",
    "log-level": "info",
}
USED_SWITCHES = (
    "client-cert-auth",
    "peer-auto-tls",
    "unsafe-no-fsync",
    "experimental-initial-corrupt-check",
)
# Accepted without an effect, because MetaStore has its own solution for these topics.
WITHOUT_EFFECT = (
    "wal-dir",
    "max-snapshots",
    "max-wals",
    "backend-bbolt-freelist-type",
    "backend-batch-interval",
    "backend-batch-limit",
    "max-txn-ops",
    "max-request-bytes",
    "grpc-keepalive-min-time",
    "grpc-keepalive-interval",
    "grpc-keepalive-timeout",
    "logger",
    "log-outputs",
    "log-rotation-config-json",
    "metrics",
    "cors",
    "host-whitelist",
    "bcrypt-cost",
    "auth-token-ttl",
    "max-concurrent-streams",
    "cipher-suites",
    "tls-min-version",
    "tls-max-version",
    "self-signed-cert-validity",
    "discovery-fallback",
    "discovery-srv-name",
    "v2-deprecation",
    "listen-client-http-urls",
    "proxy-failure-wait",
    "proxy-refresh-interval",
    "proxy-dial-timeout",
    "proxy-write-timeout",
    "proxy-read-timeout",
    "raft-read-timeout",
    "raft-write-timeout",
    "experimental-bootstrap-defrag-threshold-megabytes",
    "experimental-compact-hash-check-time",
    "experimental-compaction-batch-limit",
    "experimental-compaction-sleep-interval",
    "experimental-corrupt-check-time",
    "experimental-distributed-tracing-address",
    "experimental-distributed-tracing-instance-id",
    "experimental-distributed-tracing-sampling-rate",
    "experimental-distributed-tracing-service-name",
    "experimental-downgrade-check-time",
    "experimental-max-learners",
    "experimental-snapshot-catchup-entries",
    "experimental-warning-apply-duration",
    "experimental-warning-unary-request-duration",
    "experimental-watch-progress-notify-interval",
)
SWITCHES_WITHOUT_EFFECT = (
    "pre-vote",
    "strict-reconfig-check",
    "initial-election-tick-advance",
    "enable-pprof",
    "socket-reuse-port",
    "socket-reuse-address",
    "debug",
    "enable-grpc-gateway",
    "enable-log-rotation",
    "experimental-compact-hash-check-enabled",
    "experimental-enable-distributed-tracing",
    "experimental-enable-lease-checkpoint",
    "experimental-enable-lease-checkpoint-persist",
    "experimental-memory-mlock",
    "experimental-peer-skip-client-san-verification",
    "experimental-stop-grpc-service-on-defrag",
    "experimental-txn-mode-write-with-shared-buffer",
)
_V2 = "there is no v2 API"
# Refused unless the value is etcd's default, because the user would not get the requested
# behaviour.
REFUSED: Mapping[str, str] = {
    "discovery": "give --initial-cluster",
    "discovery-srv": "give --initial-cluster",
    "discovery-proxy": "give --initial-cluster",
    "force-new-cluster": "run `metastore recover` on the data directory",
    "auto-tls": "give --cert-file and --key-file",
    "client-crl-file": "revoked certificates are not looked up; change --trusted-ca-file",
    "client-cert-allowed-hostname": "any certificate of --trusted-ca-file is let in",
    "enable-v2": _V2,
    "experimental-enable-v2v3": _V2,
    "proxy": _V2,
}
# Certificates for the traffic between nodes. MetaStore uses its own keys instead, so these flags
# require such keys.
PEER_CERTIFICATES = (
    "peer-cert-file",
    "peer-key-file",
    "peer-trusted-ca-file",
    "peer-crl-file",
    "peer-cert-allowed-cn",
    "peer-cert-allowed-hostname",
)
PEER_SWITCHES = ("peer-client-cert-auth",)
CONFIG_FILE = "config-file"
_OFF = ("", "false", "off")  # values that turn a flag off
_SECTIONS = {"client-transport-security": "", "peer-transport-security": "peer-"}


@dataclass(slots=True)
class EtcdFlags:
    """The values by flag name, and remarks for the operator. `has_keys` means that the node has
    MetaStore keys for the traffic between nodes."""

    values: dict[str, str] = field(default_factory=dict)
    given: set[str] = field(default_factory=set)
    remarks: list[str] = field(default_factory=list)
    has_keys: bool = False

    def __getitem__(self, name: str) -> str:
        return self.values[name]

    def is_on(self, name: str) -> bool:
        return self.values[name] == "true"


def read_flags(arguments: Sequence[str], environ: Mapping[str, str]) -> EtcdFlags:
    """Reads the flags. Raises click.UsageError for a flag that etcd does not have, or that
    MetaStore does not support."""
    flags = EtcdFlags(dict(USED) | dict.fromkeys(USED_SWITCHES, "false"))
    flags.has_keys = bool(environ.get("METASTORE_SECRET_FILE"))
    names = {f"{ENVIRONMENT}{name.upper().replace('-', '_')}": name for name in _all_names()}
    from_environment = {names[name]: value for name, value in environ.items() if name in names}
    options = _split(arguments)
    file = dict(options).get(CONFIG_FILE) or from_environment.get(CONFIG_FILE)
    if file:
        flags.remarks.append(f"--config-file {file}: all other flags and variables are ignored")
        _take_file(flags, Path(file))
        return flags
    for variable, value in sorted(environ.items()):
        if not value:
            continue  # etcd also ignores empty variables
        if variable in names:
            _take(flags, names[variable], value, variable)
        elif variable.startswith(ENVIRONMENT) and variable != "ETCD_UNSUPPORTED_ARCH":
            flags.remarks.append(f"{variable} is not a variable of etcd and has no effect")
    for name, value in options:
        _take(flags, name, value, f"--{name}")
    return flags


def _all_names() -> Sequence[str]:
    ignored = (*WITHOUT_EFFECT, *SWITCHES_WITHOUT_EFFECT, *REFUSED)
    return (*USED, *USED_SWITCHES, *ignored, *PEER_CERTIFICATES, *PEER_SWITCHES, CONFIG_FILE)


def _split(arguments: Sequence[str]) -> Sequence[tuple[str, str]]:
    """Returns (name, value) in order. A switch without a value has the value "true"."""
    found: list[tuple[str, str]] = []
    rest = list(arguments)
    while rest:
        argument = rest.pop(0)
        name, equals, value = argument.lstrip("-").partition("=")
        if not argument.startswith("-") or not name:
            raise click.UsageError(f"{argument!r} is not a valid flag")
        if name not in _all_names():
            raise click.UsageError(f"--{name} is not a known flag of etcd")
        if not equals and _is_switch(name):
            value = "true"
        elif not equals:
            if not rest:
                raise click.UsageError(f"--{name} needs a value")
            value = rest.pop(0)
        found.append((name, value))
    return found


def _take_file(flags: EtcdFlags, path: Path) -> None:
    """Reads the settings from etcd's configuration file, which is YAML."""
    try:
        import yaml
    except ModuleNotFoundError:
        raise click.UsageError("--config-file needs `pip install metastore-raft[etcd]`") from None
    try:
        document = yaml.safe_load(path.read_text("utf-8"))
    except (OSError, ValueError, yaml.YAMLError) as error:
        text = " ".join(str(error).split())
        raise click.UsageError(f"--config-file {path} cannot be read: {text}") from None
    if not isinstance(document, dict):
        raise click.UsageError(f"--config-file {path}: expected settings like `name: node1`")
    settings = {str(name): value for name, value in document.items()}
    for section, prefix in _SECTIONS.items():
        values = settings.pop(section, None) or {}
        settings |= {f"{prefix}{name}": value for name, value in dict(values).items()}
    for name, value in settings.items():
        if name not in _all_names():
            flags.remarks.append(f"{path}: {name} is not a setting of etcd and has no effect")
        elif value not in (None, "", []):
            _take(flags, name, _to_text(value), f"{path}: {name}")


def _to_text(value: object) -> str:
    """Converts a value of the configuration file to the format of its flag."""
    if isinstance(value, list):
        return ",".join(map(str, value))
    return str(value).lower() if isinstance(value, bool) else str(value)


def _is_switch(name: str) -> bool:
    refused = ("force-new-cluster", "auto-tls", "enable-v2")
    return name in (*USED_SWITCHES, *SWITCHES_WITHOUT_EFFECT, *PEER_SWITCHES, *refused)


def _take(flags: EtcdFlags, name: str, value: str, source: str) -> None:
    if _is_switch(name):
        value = _to_switch(value, source)
    if name in USED or name in USED_SWITCHES:
        flags.values[name] = value
        flags.given.add(name)
    elif name in REFUSED:
        if value not in _OFF:
            raise click.UsageError(f"{source}: {REFUSED[name]}")
    elif name in PEER_CERTIFICATES or name in PEER_SWITCHES:
        if value not in _OFF and not flags.has_keys:
            raise click.UsageError(
                f"{source}: nodes do not use certificates between each other. Set "
                "METASTORE_SECRET_FILE (`metastore secret create` makes one)"
            )
        flags.remarks.append(f"{source} has no effect here; nodes use METASTORE_SECRET_FILE")
    elif name != CONFIG_FILE:
        flags.remarks.append(f"{source} has no effect here")


def _to_switch(value: str, source: str) -> str:
    if value.lower() in _TRUE:
        return "true"
    if value.lower() in _FALSE:
        return "false"
    raise click.UsageError(f"{source}: {value!r} is neither true nor false")
