"""Parses etcd's flags, ETCD_* environment variables and configuration file.

Used by etcd.py, and independent of the node. The click options follow Go's syntax: one or two
dashes, `=` or a space, and a boolean flag without a value is true. As in etcd, the command line
takes precedence over the environment.

The tables list the flags of etcd 3.4 to 3.7. A flag is rejected only if ignoring it would weaken
security or durability, or change the node's cluster. Every other flag either takes effect or
produces a warning. Many flags lost their `experimental-` prefix in 3.6, and both forms are
accepted.
"""

import os
import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple

import click

from metastore.base.trusted_paths import read_text

# Flags that have an effect, with etcd's defaults. A default is "" if it depends on another flag.
USED: Mapping[str, str] = {
    "name": "default",
    "data-dir": "",
    "listen-client-urls": "http://localhost:2379",
    "listen-client-http-urls": "",
    "advertise-client-urls": "http://localhost:2379",
    "listen-peer-urls": "http://localhost:2380",
    "initial-advertise-peer-urls": "http://localhost:2380",
    "initial-cluster": "",
    "initial-cluster-token": "etcd-cluster",
    "initial-cluster-state": "new",
    "listen-metrics-urls": "",
    "snapshot-count": "100000",
    "snapshot-catchup-entries": "5000",
    "quota-backend-bytes": "0",
    "max-request-bytes": "1572864",
    "max-txn-ops": "128",
    "max-concurrent-streams": "4294967295",
    "heartbeat-interval": "100",
    "election-timeout": "1000",
    "auto-compaction-mode": "periodic",
    "auto-compaction-retention": "0",
    "watch-progress-notify-interval": "10m",
    "corrupt-check-time": "0s",
    "max-learners": "1",
    "feature-gates": "",
    "auth-token": "simple",
    "auth-token-ttl": "300",
    "bcrypt-cost": "10",
    "cert-file": "",
    "key-file": "",
    "trusted-ca-file": "",
    "tls-min-version": "TLS1.2",
    "tls-max-version": "",
    "cipher-suites": "",
    "log-level": "info",
    "log-format": "json",
}
USED_SWITCHES: Mapping[str, str] = {
    "client-cert-auth": "false",
    "auto-tls": "false",
    "peer-auto-tls": "false",
    "unsafe-no-fsync": "false",
    "initial-corrupt-check": "false",
    "strict-reconfig-check": "true",
}
# The configuration file has these durations as numbers of nanoseconds.
DURATIONS = ("watch-progress-notify-interval", "corrupt-check-time")


class Topic(NamedTuple):
    """Flags that are ignored, and the reason."""

    reason: str
    flags: str  # flag names, separated by spaces
    switches: str = ""


_WITHOUT_EFFECT = (
    Topic(
        "the engines manage their files in --data-dir themselves",
        "wal-dir max-snapshots max-wals backend-bbolt-freelist-type backend-batch-interval "
        "backend-batch-limit bootstrap-defrag-threshold-megabytes compaction-batch-limit "
        "compaction-sleep-interval",
        "memory-mlock stop-grpc-service-on-defrag txn-mode-write-with-shared-buffer",
    ),
    Topic(
        "nodes have their own rules for elections and for their connections",
        "raft-read-timeout raft-write-timeout self-signed-cert-validity downgrade-check-time",
        "pre-vote initial-election-tick-advance peer-skip-client-san-verification "
        "set-member-localaddr",
    ),
    Topic(
        "clients may send pings, and TCP keepalive finds dead connections",
        "grpc-keepalive-min-time grpc-keepalive-interval grpc-keepalive-timeout",
    ),
    Topic(
        "nodes authenticate each other with METASTORE_SECRET_FILE, not with certificates",
        "peer-cert-file peer-key-file peer-client-cert-file peer-client-key-file "
        "peer-trusted-ca-file peer-crl-file peer-cert-allowed-cn peer-cert-allowed-hostname",
        "peer-client-cert-auth",
    ),
    Topic("only the cluster's dashboard may use the API from a browser", "cors host-whitelist"),
    Topic("JSON is always served, with the same permissions as gRPC", "", "enable-grpc-gateway"),
    Topic("the metrics always include call durations", "metrics"),
    Topic("a port can always be rebound immediately", "", "socket-reuse-port socket-reuse-address"),
    Topic("JSON is served without an internal connection", "client-cert-file client-key-file"),
    Topic(
        "a new leader always knows the remaining time of leases",
        "",
        "enable-lease-checkpoint enable-lease-checkpoint-persist",
    ),
    Topic(
        "replicas are always compared; see --corrupt-check-time",
        "compact-hash-check-time",
        "compact-hash-check-enabled",
    ),
    Topic(
        "the log goes to standard error, and there is no Go tracing or profiling",
        "logger log-output log-outputs log-package-levels log-rotation-config-json "
        "warning-apply-duration warning-unary-request-duration distributed-tracing-address "
        "distributed-tracing-instance-id distributed-tracing-sampling-rate "
        "distributed-tracing-service-name",
        "debug enable-log-rotation enable-pprof enable-distributed-tracing",
    ),
    Topic(
        "there is no discovery service",
        "discovery-fallback discovery-srv-name discovery-dial-timeout discovery-request-timeout "
        "discovery-keepalive-time discovery-keepalive-timeout discovery-cert discovery-key "
        "discovery-cacert discovery-user discovery-password",
        "discovery-insecure-transport discovery-insecure-skip-tls-verify",
    ),
    Topic(
        "there is no v2 API",
        "v2-deprecation proxy-failure-wait proxy-refresh-interval proxy-dial-timeout "
        "proxy-write-timeout proxy-read-timeout enable-v2v3",
        "enable-v2",
    ),
)
WITHOUT_EFFECT: Mapping[str, str] = {
    name: topic.reason
    for topic in _WITHOUT_EFFECT
    for name in f"{topic.flags} {topic.switches}".split()
}


class Fixed(NamedTuple):
    """A flag that is rejected unless it has etcd's default, because ignoring it would be unsafe."""

    default: str
    advice: str


_NO_DISCOVERY = Fixed("", "give --initial-cluster")
REFUSED: Mapping[str, Fixed] = {
    "discovery": _NO_DISCOVERY,
    "discovery-srv": _NO_DISCOVERY,
    "discovery-proxy": _NO_DISCOVERY,
    "discovery-token": _NO_DISCOVERY,
    "discovery-endpoints": _NO_DISCOVERY,
    "force-new-cluster": Fixed("false", "run `metastore recover` on the data directory"),
    "client-crl-file": Fixed("", "revoked certificates are not checked; change --trusted-ca-file"),
    "client-cert-allowed-hostname": Fixed(
        "",
        "any certificate signed by --trusted-ca-file would be accepted; give these clients their "
        "own CA",
    ),
    "proxy": Fixed(
        "off",
        "the node would become a member; use `metastore gateway` to serve clients without storing "
        "data",
    ),
}
CONFIG_FILE = "config-file"

NAMES = frozenset((*USED, *USED_SWITCHES, *WITHOUT_EFFECT, *REFUSED, CONFIG_FILE))
SWITCHES = frozenset(
    (
        *USED_SWITCHES,
        *(name for topic in _WITHOUT_EFFECT for name in topic.switches.split()),
        *(name for name, fixed in REFUSED.items() if fixed.default in ("true", "false")),
    )
)
# The switch that each of the `--feature-gates` stands for, or "" if it only tunes etcd's own code.
FEATURE_GATES: Mapping[str, str] = {
    "AllAlpha": "initial-corrupt-check",
    "AllBeta": "",
    "InitialCorruptCheck": "initial-corrupt-check",
    "CompactHashCheck": "compact-hash-check-enabled",
    "LeaseCheckpoint": "enable-lease-checkpoint",
    "LeaseCheckpointPersist": "enable-lease-checkpoint-persist",
    "SetMemberLocalAddr": "set-member-localaddr",
    "StopGRPCServiceOnDefrag": "stop-grpc-service-on-defrag",
    "TxnModeWriteWithSharedBuffer": "txn-mode-write-with-shared-buffer",
    "FastLeaseKeepAlive": "",
    "NonBlockingDefrag": "",
    "PriorityRequest": "",
}

ENVIRONMENT = "ETCD_"
_TRUE, _FALSE = ("true", "1", "t"), ("false", "0", "f")

_EXPERIMENTAL = "experimental-"
_TLS_KEYS = (
    "cert-file key-file client-cert-file client-key-file client-cert-auth trusted-ca-file auto-tls"
)
# The flag that each key of a section in the configuration file stands for.
_SECTIONS: Mapping[str, Mapping[str, str]] = {
    "client-transport-security": {
        **{key: key for key in _TLS_KEYS.split()},
        # "allowed-cn" has no flag of its own, so it is treated like "allowed-hostname".
        "allowed-cn": "client-cert-allowed-hostname",
        "allowed-hostname": "client-cert-allowed-hostname",
        "skip-client-san-verification": "peer-skip-client-san-verification",
    },
    "peer-transport-security": {
        **{key: f"peer-{key}" for key in _TLS_KEYS.split()},
        "allowed-cn": "peer-cert-allowed-cn",
        "allowed-hostname": "peer-cert-allowed-hostname",
        "skip-client-san-verification": "peer-skip-client-san-verification",
    },
}
_EMPTY: tuple[object, ...] = (None, "", [])
_BRACKETS_MAX = 32  # how deeply a configuration file can nest them
_EXPONENT = re.compile(r"[0-9]+(\.[0-9]*)?[eE]\+?[0-9]+")  # PyYAML parses 8e9 as a string
_GUESSED_TYPES = ("bool", "int", "float", "timestamp")  # what YAML can see in an unquoted word


class _Unquoted(str):
    """A word of the configuration file as it was written. YAML takes it for `guessed`, such as 8
    for 010, which is right only for a flag that is a number or a switch."""

    guessed: object


@dataclass(slots=True)
class EtcdFlags:
    """The values by flag name, and warnings for the operator. `has_keys` means that the node has
    MetaStore keys for the traffic between nodes. `guessed` has YAML's reading of each unquoted word
    in the file that it takes for another type, because a data directory may be named after it."""

    values: dict[str, str] = field(default_factory=dict)
    given: set[str] = field(default_factory=set)
    warnings: list[str] = field(default_factory=list)
    has_keys: bool = False
    guessed: dict[str, str] = field(default_factory=dict)

    def __getitem__(self, name: str) -> str:
        return self.values[name]

    def is_on(self, name: str) -> bool:
        return self.values[name] == "true"


def options() -> list[click.Parameter]:
    """Returns an option for each flag of etcd."""
    texts = {
        name: "As in etcd." + (f"  [default: {default}]" if default else "")
        for name, default in {**USED, **USED_SWITCHES}.items()
    }
    texts["auto-tls"] = "Rejected for https client URLs without --cert-file and --key-file."
    texts[CONFIG_FILE] = "Read all flags from this etcd configuration file (YAML)."
    for name, fixed in REFUSED.items():
        texts[name] = f"Rejected unless it is {fixed.default or 'empty'}: {fixed.advice}."
    return [_option(name, texts.get(name)) for name in (*texts, *sorted(NAMES - texts.keys()))]


def _option(name: str, help_text: str | None) -> click.Option:
    details: dict[str, Any] = {"metavar": "VALUE"}
    if name in SWITCHES:
        details = {"metavar": "[true|false]", "is_flag": False, "flag_value": "true"}
    spellings = [f"--{name}", f"-{name}"]
    return click.Option(spellings, multiple=True, help=help_text, hidden=not help_text, **details)


def stable_name(name: str) -> str:
    """Returns the name that a flag has since etcd 3.6."""
    return name.removeprefix(_EXPERIMENTAL)


def read_flags(given: Mapping[str, Sequence[str]], environ: Mapping[str, str]) -> EtcdFlags:
    """Combines the values that click has parsed with `options`, the variables and the file. Raises
    click.UsageError for a flag that MetaStore does not support."""
    flags = EtcdFlags({**USED, **USED_SWITCHES})
    flags.has_keys = bool(environ.get("METASTORE_SECRET_FILE"))
    names = {
        ENVIRONMENT + f"{prefix}{name}".upper().replace("-", "_"): name
        for name in NAMES
        for prefix in ("", _EXPERIMENTAL)
    }
    from_environment = {names[name]: value for name, value in environ.items() if name in names}
    pairs = [(name.replace("_", "-"), value) for name in given for value in given[name]]
    file = dict(pairs).get(CONFIG_FILE) or from_environment.get(CONFIG_FILE)
    if file:
        flags.warnings.append(f"--config-file {file}: all other flags and variables are ignored")
        _take_file(flags, Path(os.path.expanduser(file)))
        return flags
    for variable, value in sorted(environ.items()):
        if not value:
            continue  # etcd also ignores empty variables
        if variable in names:
            _set_flag(flags, names[variable], value, variable)
        elif variable.startswith(ENVIRONMENT) and variable != "ETCD_UNSUPPORTED_ARCH":
            flags.warnings.append(f"{variable} is not an etcd variable and has no effect")
    for name, value in pairs:
        _set_flag(flags, name, value, f"--{name}")
    return flags


def _take_file(flags: EtcdFlags, path: Path) -> None:
    """Reads the settings from etcd's configuration file, which is YAML."""
    try:
        import yaml  # optional dependency from the [etcd] extra
    except ModuleNotFoundError:
        raise click.UsageError(
            "--config-file requires `pip install metastore-raft[etcd]`"
        ) from None

    class ShallowLoader(yaml.SafeLoader):
        def fetch_more_tokens(self) -> None:
            # The time for each token grows with the number of open brackets.
            if self.flow_level > _BRACKETS_MAX:
                raise RecursionError
            super().fetch_more_tokens()

        def construct_unquoted(self, node: Any) -> _Unquoted:
            word = _Unquoted(node.value)
            word.guessed = yaml.SafeLoader.yaml_constructors[node.tag](self, node)
            return word

    for kind in _GUESSED_TYPES:
        ShallowLoader.add_constructor(f"tag:yaml.org,2002:{kind}", ShallowLoader.construct_unquoted)
    try:
        document = yaml.load(read_text(path), ShallowLoader)
    except RecursionError:
        raise click.UsageError(f"--config-file {path} is nested too deeply") from None
    except (OSError, ValueError, yaml.YAMLError) as error:
        text = " ".join(str(error).split())
        raise click.UsageError(f"--config-file {path} cannot be read: {text}") from None
    if not isinstance(document, dict):
        raise click.UsageError(f"--config-file {path}: expected settings like `name: node1`")
    for key, value in document.items():
        name = stable_name(str(key))
        if name.endswith("-transport-security"):
            for flag, inner, source in _section(name, value, f"{path}: {name}"):
                _set_flag(flags, flag, _to_text(flag, inner), source)
        elif name == "discovery-config" and value not in _EMPTY:
            _take_discovery(flags, value, f"{path}: {name}")
        elif name not in NAMES:
            flags.warnings.append(f"{path}: {name} is not an etcd setting and has no effect")
        elif value not in _EMPTY:
            _set_flag(flags, name, _to_text(name, value), f"{path}: {name}")
            if isinstance(value, _Unquoted):
                flags.guessed[name] = _to_text(name, value.guessed)


def _take_discovery(flags: EtcdFlags, section: object, source: str) -> None:
    """Reads the section that stands for the flags `--discovery-*`. A file with all of etcd's
    defaults has it too, but without a token and endpoints."""
    if not isinstance(section, dict) or any(
        value and str(key).lower() in ("token", "endpoints") for key, value in section.items()
    ):
        raise click.UsageError(f"{source}: {_NO_DISCOVERY.advice}")
    flags.warnings.append(f"{source} has no effect here: there is no discovery service")


def _section(name: str, section: object, source: str) -> Iterator[tuple[str, object, str]]:
    """Yields the flag, the value and the source of each key. An unknown key is refused, because it
    may be meant to keep somebody out."""
    if section in _EMPTY:
        return
    if name not in _SECTIONS:
        raise click.UsageError(f"{source}: expected {' or '.join(_SECTIONS)}")
    if not isinstance(section, dict):
        raise click.UsageError(f"{source}: expected settings like `cert-file: server.pem`")
    for key, value in section.items():
        if value in _EMPTY:
            continue
        if key not in _SECTIONS[name]:
            raise click.UsageError(
                f"{source}: {key} is unknown, and ignoring it could weaken security; expected one "
                f"of {', '.join(_SECTIONS[name])}"
            )
        yield _SECTIONS[name][key], value, f"{source}: {key}"


def _to_text(name: str, value: object) -> str:
    """Converts a value of the configuration file to the format of its flag."""
    if isinstance(value, list):
        return ",".join(map(str, value))
    is_numeric = name in DURATIONS or USED.get(name, "").isdecimal()
    if isinstance(value, _Unquoted) and (is_numeric or name in SWITCHES):
        # For etcd, the retention is text, in which 010 is ten.
        is_text = name == "auto-compaction-retention" and value.isdecimal()
        value = value if is_text else value.guessed
    if isinstance(value, bool):
        return str(value).lower()
    if is_numeric and isinstance(value, str) and _EXPONENT.fullmatch(value):
        value = float(value)
    if isinstance(value, float) and value.is_integer():  # Helm writes large integers as floats
        value = int(value)
    return f"{value}ns" if name in DURATIONS and isinstance(value, int) else str(value)


def _set_flag(flags: EtcdFlags, name: str, value: str, source: str) -> None:
    if name in SWITCHES:
        value = _to_switch(value, source)
    elif name == "initial-cluster" or name.endswith("-urls"):
        # A loop in a template leaves a comma at the end.
        value = ",".join(filter(None, map(str.strip, value.split(",")))) or value
    if name == "feature-gates":
        _take_gates(flags, value, source)
    elif name in USED or name in USED_SWITCHES:
        flags.values[name] = value
        flags.given.add(name)
    elif name in REFUSED:
        if value not in ("", REFUSED[name].default):
            raise click.UsageError(f"{source}: {REFUSED[name].advice}")
    elif name in WITHOUT_EFFECT:
        flags.warnings.append(f"{source} has no effect here: {WITHOUT_EFFECT[name]}")


def _take_gates(flags: EtcdFlags, text: str, source: str) -> None:
    """Reads `NAME=true,...`. A gate that is named outranks AllAlpha."""
    pairs = [part.partition("=") for part in text.replace(" ", "").split(",") if part]
    for gate, _, value in sorted(pairs, key=lambda pair: pair[0] != "AllAlpha"):
        if gate not in FEATURE_GATES:
            known = ", ".join(FEATURE_GATES)
            raise click.UsageError(f"{source}: {gate!r} is not one of the feature gates {known}")
        switch = _to_switch(value, f"{source} {gate}")
        if FEATURE_GATES[gate]:
            _set_flag(flags, FEATURE_GATES[gate], switch, f"{source} {gate}")
        else:
            flags.warnings.append(f"{source} {gate} has no effect here: it tunes etcd's internals")


def _to_switch(value: str, source: str) -> str:
    if value.lower() in _TRUE:
        return "true"
    if value.lower() in _FALSE:
        return "false"
    raise click.UsageError(f"{source}: expected true or false, not {value!r}")
