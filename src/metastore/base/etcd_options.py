"""Defaults and formats of the options of etcd that nodes, gateways and commands share."""

import re

# Clients choose features by this number, and kubeadm refuses old ones. The gateway serves the API
# of this release and of all earlier ones.
ETCD_VERSION = "3.6.13"
PROGRESS_MS = 600_000  # the interval of progress notifications for idle watches that request them
TOKEN_TTL_S = 300
BCRYPT_COST = 10
BCRYPT_COST_MIN, BCRYPT_COST_MAX = 4, 31
LEARNERS_MAX = 1
CONNECTIONS_MAX = 10_000  # the default connection limit of one gateway
STREAMS_MAX = 16_384  # concurrent HTTP/2 streams per connection; etcd has practically no limit
# The upper limit of `etcd_streams_max`, and of the concurrent calls on a whole gateway.
STREAMS_SETTING_MAX = 65_536
# The HTTP header in /version responses that gives the address of the node's status socket.
STATUS_HEADER = "Metastore-Status"
TLS_VERSIONS = ("TLS1.2", "TLS1.3")

_VERSION = re.compile(r"3\.(0|[1-9][0-9]?)\.(0|[1-9][0-9]{0,3})")
_UNITS_S = {"ns": 1e-9, "us": 1e-6, "µs": 1e-6, "ms": 1e-3, "s": 1.0, "m": 60.0, "h": 3600.0}
_DURATION_PART = re.compile(r"([0-9]{1,20}(?:\.[0-9]*)?|\.[0-9]+)(ns|us|µs|ms|s|m|h)")


class TlsFilesInvalid(Exception):
    """A file for TLS cannot be used. The message contains the name of the file."""


def parse_version(value: object) -> str:
    """Returns a version of etcd 3 unchanged. Raises ValueError for other values."""
    if not isinstance(value, str) or not _VERSION.fullmatch(value):
        raise ValueError(f"an etcd version like {ETCD_VERSION}")
    return value


def cluster_version_of(version: str) -> str:
    """Returns the version that etcd reports for its cluster and its storage: 3.6.0 for 3.6.13."""
    return f"{version.rpartition('.')[0]}.0"


def parse_duration_s(text: str) -> float:
    """Converts a duration in the format of Go, such as 10m or 1h30m, to seconds. Raises
    ValueError."""
    parts = _DURATION_PART.findall(text)
    if text != "0" and (not parts or "".join(map("".join, parts)) != text):
        raise ValueError("a duration like 5s or 1h30m")
    return sum(float(number) * _UNITS_S[unit] for number, unit in parts)
