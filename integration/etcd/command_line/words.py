"""Replaces everything in etcdctl's output that differs between clusters, such as ids, addresses and
times.

Revisions become relative to the revision at the start of the scenario, e.g. R+2. Sizes, hashes,
versions, indexes and terms become placeholders because they are not comparable. Members are sorted
by their replaced text, because etcdctl sorts them by id.
"""

import json
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from google.protobuf import text_format

from metastore.etcd.protocol.messages import rpc

_REVISION = re.compile(r"((?:[Rr]ev(?:ision)?|compacted revision)\"?(?: ?[:=] ?\"?| ))(\d+)")
_AUTH_REVISION = re.compile(r"((?:auth_?revision)\"?(?: ?: ?| ))(\d+)", re.IGNORECASE)
_HASH = re.compile(r"\b\d{5,10}\b")
_LEFT_OUT = (
    # (pattern, replacement)
    (r"(raft_?term\"?(?: ?: ?)\"?)\d+", r"\1TERM"),
    (r"(raft_?(?:applied_?)?index\"?(?: ?: ?))\d+", r"\1INDEX"),
    (
        r"((?:true|false)(, | +\| +)(?:true|false))(?:(?:, | +\| +)\d+){3}",
        r"\1\2TERM\2INDEX\2INDEX",
    ),
    (r"(db_?size(?:_?in_?use)?\"?(?: ?: ?))\d+", r"\1SIZE"),
    (r"((?:total_?)(?:size|key)\"?: ?)\d+", r"\1COUNT"),
    (r"(\"(?:keys|size)\" : )\d+", r"\1COUNT"),
    (r"(hash\"?(?: ?: ?))\d+", r"\1HASH"),
    (r"(?m)^[0-9a-f]{1,8}, \d+, \d+, ", "HASH, REVISION, COUNT, "),
    (r"\b3\.[56]\.\d+\b", "VERSION"),
    (r"\b\d+(?:\.\d+)? [kM]?B\b", "SIZE"),
    (r"\b\d+\.\d+(?:ms|µs|Âµs|s)\b", "TIME"),
    (r"\b\d{4}-\d\d-\d\dT[\d:.]+Z", "TIME"),
    (r"remaining\(\d+s?\)", "remaining(TIME)"),
    (r"(?-i:(\"ttl\":))\d+", r"\1TIME"),
    (r"(\"TTL\" : )\d+(?=\n\"GrantedTTL)", r"\1TIME"),
    # Told apart by length, because some hexadecimal ids have no letter.
    (r"\b[0-9a-f]{14,16}\b", "HEX"),
    (r"\b\d{17,20}\b", "ID"),
    (r"0x[0-9a-f]+", "POINTER"),
    (r"-{2,}", "--"),
    (r" {2,}", " "),
)
# Output whose lines are ordered by id, at random, or by time of completion
_UNORDERED = ("member", "health", "--cluster", "list")
_ANSWERS = {
    "put": rpc.PutResponse,
    "get": rpc.RangeResponse,
    "del": rpc.DeleteRangeResponse,
    "txn": rpc.TxnResponse,
    "watch": rpc.WatchResponse,
    "lease": rpc.ResponseHeader,
}


class Member(NamedTuple):
    node_id: int
    name: str
    client: str  # host:port
    peer: str  # URL


@dataclass(frozen=True)
class Cluster:
    """The cluster before a scenario. The leader is the first member; the followers are sorted by
    name.
    """

    members: Sequence[Member]
    cluster_id: int
    revision: int
    auth_revision: int


class Words:
    """Replaces cluster-specific text in the output of one scenario.

    `made` maps names to the ids, in hexadecimal, that the scenario has created so far.
    """

    def __init__(self, cluster: Cluster, made: Mapping[str, str], folder: Path) -> None:
        self._cluster = cluster
        self._made = made
        self._folder = folder

    def normalize(self, text: str, command: Sequence[str] = ()) -> str:
        if any(word in command for word in _UNORDERED):
            text = self._sorted(text)
        lines = [_log_line(line) for line in text.split("\n")]
        # etcdctl logs this line while another goroutine logs the end of the download.
        lines.sort(key=lambda line: '"msg": "fetching snapshot"' not in line)
        text = self._names("\n".join(lines))
        if "hashkv" in command:
            found = list(dict.fromkeys(_HASH.findall(text)))
            text = _HASH.sub(lambda at: f"HASH {found.index(at[0])}", text)
        return text

    def _sorted(self, text: str) -> str:
        """Sorts the lines by their text after replacement, not by ids."""
        reported = [self._sorted_line(line) for line in text.split("\n")]
        return "\n".join(sorted(reported, key=self._names))

    def _sorted_line(self, line: str) -> str:
        """Sorts the lists in a line of JSON and the members in a list of NAME=URL."""
        if line.startswith("ETCD_INITIAL_CLUSTER="):
            name, _, urls = line.partition("=")
            return f"{name}={sorted(urls.strip(chr(34)).split(','), key=self._names)}"
        try:
            reported = json.loads(line)
        except ValueError:
            return line
        for part in [reported, *(reported.values() if isinstance(reported, dict) else ())]:
            if isinstance(part, list):
                part.sort(key=lambda one: self._names(json.dumps(one)))
        return json.dumps(reported)

    def _names(self, text: str) -> str:
        cluster = self._cluster
        text = text.replace(str(self._folder), "FOLDER")
        for role, one in zip(("LEADER", "FOLLOWER", "OTHER"), cluster.members, strict=False):
            text = text.replace(one.client, role).replace(one.peer, f"PEER OF {role}")
            text = text.replace(f"{one.node_id:x}", role).replace(str(one.node_id), role)
            text = re.sub(rf"\b{one.name}\b", f"NAME OF {role}", text)
        for number in (f"{cluster.cluster_id:x}", str(cluster.cluster_id)):
            text = text.replace(number, "CLUSTER")
        for name, hexadecimal in self._made.items():
            for number in (hexadecimal, str(int(hexadecimal, 16))):
                text = re.sub(rf"\b0*{number}\b", f"ID OF {name}", text)
        text = _AUTH_REVISION.sub(lambda at: self._since(at, cluster.auth_revision, "A"), text)
        text = _REVISION.sub(lambda at: self._since(at, cluster.revision, "R"), text)
        for what, reported in _LEFT_OUT:
            text = re.sub(what, reported, text, flags=re.IGNORECASE)
        return text

    def _since(self, found: re.Match[str], base: int, name: str) -> str:
        number = int(found[2])
        return f"{found[1]}{name}+{number - base}" if number >= base else found[0]


def _log_line(line: str) -> str:
    """Keeps level, message and error of a JSON log line. Time and place in etcd's code are
    removed."""
    try:
        reported = json.loads(line)
    except ValueError:
        return line
    if not isinstance(reported, dict) or "ts" not in reported:
        return line
    return json.dumps({k: reported[k] for k in ("level", "msg", "error") if k in reported})


def protobuf(text: str, command: Sequence[str]) -> str:
    """Converts the output of `-w protobuf` to readable text. Each character of `text` stands for
    one byte.
    """
    kind = next((_ANSWERS[word] for word in command if word in _ANSWERS), None)
    if kind is None or not text:
        return text
    return text_format.MessageToString(kind.FromString(text.encode("latin-1")), as_utf8=True)
