"""Lists the flags of etcd 3.4 to 3.7, and how MetaStore treats each of them.

A flag that changes what clients see has its effect, or is refused. Many flags lost the prefix
`experimental-` in etcd 3.6. They are listed without it, and are accepted with it, too.
"""

from collections.abc import Mapping
from typing import NamedTuple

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
USED_SWITCHES = ("client-cert-auth", "peer-auto-tls", "unsafe-no-fsync", "initial-corrupt-check")
# The configuration file has these durations as numbers of nanoseconds.
DURATIONS = ("watch-progress-notify-interval", "corrupt-check-time")


class Topic(NamedTuple):
    """Flags that change nothing for clients here, and the reason."""

    reason: str
    flags: str  # separated by spaces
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
    Topic("a port can be bound again at once", "", "socket-reuse-port socket-reuse-address"),
    Topic("JSON is served without an inner connection", "client-cert-file client-key-file"),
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
        "the log goes to standard error, and there are no traces or profiles of Go",
        "logger log-outputs log-package-levels log-rotation-config-json warning-apply-duration "
        "warning-unary-request-duration distributed-tracing-address "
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
        "proxy-write-timeout proxy-read-timeout",
    ),
)
WITHOUT_EFFECT: Mapping[str, str] = {
    name: topic.reason
    for topic in _WITHOUT_EFFECT
    for name in f"{topic.flags} {topic.switches}".split()
}


class Fixed(NamedTuple):
    """A flag that is refused unless it has etcd's default. The user would not get the requested
    behaviour."""

    default: str
    advice: str


_NO_DISCOVERY = Fixed("", "give --initial-cluster")
_NO_V2 = "there is no v2 API"
_OWN_PAGES = Fixed("*", "only the dashboard of the cluster may use the API from a browser")
REFUSED: Mapping[str, Fixed] = {
    "discovery": _NO_DISCOVERY,
    "discovery-srv": _NO_DISCOVERY,
    "discovery-proxy": _NO_DISCOVERY,
    "discovery-token": _NO_DISCOVERY,
    "discovery-endpoints": _NO_DISCOVERY,
    "force-new-cluster": Fixed("false", "run `metastore recover` on the data directory"),
    "strict-reconfig-check": Fixed("true", "make a risky change with `metastore member … --force`"),
    "auto-tls": Fixed("false", "give --cert-file and --key-file"),
    "client-crl-file": Fixed("", "revoked certificates are not checked; change --trusted-ca-file"),
    "client-cert-allowed-hostname": Fixed("", "any certificate of --trusted-ca-file is accepted"),
    "cors": _OWN_PAGES,
    "host-whitelist": _OWN_PAGES,
    "max-txn-ops": Fixed("128", "the limit is always 128; leave the flag out"),
    "max-request-bytes": Fixed("1572864", "the limit is always 1572864; leave the flag out"),
    "max-concurrent-streams": Fixed("4294967295", "the limit is always 16384; leave the flag out"),
    "enable-grpc-gateway": Fixed("true", "JSON is always served, because the dashboard uses it"),
    "metrics": Fixed("basic", "there are no histograms for each gRPC method; use basic"),
    "enable-v2": Fixed("false", _NO_V2),
    "enable-v2v3": Fixed("", _NO_V2),
    "proxy": Fixed("off", _NO_V2),
}
# Certificates for the traffic between nodes. MetaStore uses its own keys instead, so these flags
# require such keys.
PEER_CERTIFICATES = (
    "peer-cert-file",
    "peer-key-file",
    "peer-client-cert-file",
    "peer-client-key-file",
    "peer-trusted-ca-file",
    "peer-crl-file",
    "peer-cert-allowed-cn",
    "peer-cert-allowed-hostname",
    "peer-client-cert-auth",
)
CONFIG_FILE = "config-file"

NAMES = frozenset(
    (*USED, *USED_SWITCHES, *WITHOUT_EFFECT, *REFUSED, *PEER_CERTIFICATES, CONFIG_FILE)
)
SWITCHES = frozenset(
    (
        *USED_SWITCHES,
        *(name for topic in _WITHOUT_EFFECT for name in topic.switches.split()),
        *(name for name, fixed in REFUSED.items() if fixed.default in ("true", "false")),
        "peer-client-cert-auth",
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
