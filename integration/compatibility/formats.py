"""The formats that other releases read, each with its version number and one example of every
encoding. golden/encodings/ has the examples of each released version."""

import json
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from queue import Queue
from typing import Any, NamedTuple, get_args

import msgpack
from msgspec.structs import replace

from integration.compatibility import history
from integration.compatibility.layouts import example_of, fields_of
from metastore.base.decoding import pack
from metastore.embedded import files
from metastore.embedded import messages as control
from metastore.engines.contract import SnapshotMeta
from metastore.engines.memory import segments
from metastore.engines.memory.store import MemoryStore, empty_state
from metastore.engines.memory.wal import WriteAheadLog
from metastore.engines.rocksdb.store import RocksStore
from metastore.engines.snapshots import digests, snapshot_format
from metastore.health import releases
from metastore.node import codec, member_record
from metastore.node.member_record import MemberRecord, Membership
from metastore.node.raft import messages, model
from metastore.node.requests import read_quorum
from metastore.node.storage import identity
from metastore.transport.encryption.curve_keys import keys_of
from metastore.transport.encryption.secret import Secret
from metastore.transport.encryption.tokens import Token, format_url
from metastore.transport.peers import peer_header
from metastore.transport.protocol import (
    envelope,
    member_ops,
    operations,
    results,
    rules,
    schema,
    versions,
)
from metastore.transport.protocol.failures import DetailedFailure, Reason
from metastore.transport.snapshots import snapshot_frames

GOLDEN = Path(__file__).with_name("golden")


class Example(NamedTuple):
    """One encoded value.

    Attributes:
        read_reply: Decodes a reply to a client, to which a later release may append fields.
        allows_new_keys: Whether it is a JSON object whose readers ignore unknown keys.
        is_text: Whether the golden file shows it as text.
    """

    name: str
    data: bytes
    fields: list[str] | None = None
    read_reply: Callable[[bytes], object] | None = None
    allows_new_keys: bool = False
    is_text: bool = False

    def to_json(self) -> object:
        if self.is_text:
            return self.data.decode()
        return ({"fields": self.fields} if self.fields else {}) | {"hex": self.data.hex()}


type Examples = Iterator[Example]


class Format(NamedTuple):
    """`examples` gets an empty directory for its files."""

    constant: str
    version: int
    examples: Callable[[Path], Examples]


def _of_class(kind: type, encode: Callable[[Any], bytes] = pack, **given: object) -> Example:
    return Example(kind.__name__, encode(example_of(kind, **given)), fields_of(kind))


def _subclasses(base: type) -> list[type]:
    """Returns the public classes of the library that derive from `base`, ordered by name."""
    found = {one for child in base.__subclasses__() for one in (child, *_subclasses(child))}
    ours = (one for one in found if one.__module__.startswith("metastore.transport.protocol."))
    return sorted((one for one in ours if one.__name__[0] != "_"), key=lambda one: one.__name__)


def _client_protocol(_: Path) -> Examples:
    for kind in get_args(envelope.ClientFrame):
        yield _of_class(kind, kind.encode)
    for kind in get_args(envelope.NodeFrame | envelope.NodeBackupFrame):
        yield _of_class(kind, kind.encode)._replace(read_reply=envelope.decode_node_or_backup_frame)
    row = (b"key", b"value", 1, 2, 3, 4)
    yield Example("events", envelope.encode_event_list([(row, None), (row, row)]))
    secret = Secret(bytes(range(32)))
    url = format_url(Token(keys_of(bytes(range(32, 64))), (secret.server.public,)), ["a:1", "b"])
    keys = (url, secret.client.keys.public, secret.fingerprint)
    yield Example("token and keys of a secret", " ".join(keys).encode())


def _operations(_: Path) -> Examples:
    kinds = get_args(
        schema.StoreOperation
        | member_ops.MemberOperation
        | member_ops.MemberChange
        | operations.InternalOperation
    )
    # The fields that other fields exclude
    excluded: dict[type, dict[str, Any]] = {
        operations.TaggedEnqueue: {"delay_ms": 0, "at_ms": 0},
        operations.ExtendedEnqueue: {"unique_ms": 0},
        operations.ExtendedCancel: {"message_id": b""},
    }
    for kind in kinds:
        yield _of_class(kind, **excluded.get(kind, {}))
    for kind in (results.Failure, DetailedFailure, *_subclasses(results.Ok)):
        yield _of_class(kind)._replace(read_reply=_result_reader(kind))
    flags = {name: value for name, value in vars(operations.Flag).items() if name.isupper()}
    yield Example("flags", pack(flags))
    for reason in Reason:
        yield Example(f"reason {reason.name}", pack(reason.failure))
    changes = tuple(model.Change(kind, number) for number, kind in enumerate(model.ChangeType, 1))
    for transition in model.Transition:
        change = model.ConfigurationChange(changes, transition, b"edits")
        yield Example(f"configuration change: {transition.name}", change.encode())
    state = empty_state().state
    for name, entry in zip(history.STEPS, history.entries(), strict=True):
        yield Example(f"entry and replies: {name}", pack((entry.data, state.apply(entry))))


def _rules(_: Path) -> Examples:
    for name, value in vars(rules).items():
        if name.isupper():
            yield Example(name, repr(value).encode(), is_text=True)


def _result_reader(kind: Any) -> Callable[[bytes], object]:
    return lambda data: schema.decode_only_result(kind, b"\x91" + data)  # an array of one result


def _peer_protocol(_: Path) -> Examples:
    header = example_of(peer_header.Header)
    yield _of_class(peer_header.Header, peer_header.encode_header)
    yield Example("verdicts", pack(list(peer_header.PeerRefusal)))
    link = peer_header._both_headers(peer_header.encode_header(header), b"received header")
    yield Example("read fingerprint", read_quorum._fingerprint(3, link))
    entries = tuple(model.Entry(2, 5 + kind, kind, b"data") for kind in model.EntryType)
    for kind in codec._SHAPES:
        given = {"entries": entries} if kind is messages.AppendEntries else {}
        yield _of_class(kind, lambda one: codec.encode_messages([one]), **given)
    for kind in get_args(codec.Notice):
        yield _of_class(kind, codec.encode_notice)
    meta = {"message_term": 3, "index": 9, "term": 2, "configuration": _members().encode()}
    codec.unpack_snapshot_metadata(meta, 1, 2)
    yield Example("snapshot OFFER", snapshot_frames.encode_offer(1, 2, bytes(32), meta))
    for kind, shape in snapshot_frames._SHAPES.items():
        names = [field.__name__ for field in shape]
        yield Example(f"snapshot frame {kind}", snapshot_frames.encode_body(kind), names)


def _members() -> Membership:
    member = replace(example_of(MemberRecord), role="voter")
    return member_record.first_membership([member, MemberRecord(2, "learner")], 1)


def _member_list(_: Path) -> Examples:
    yield _of_class(Membership, Membership.encode)
    yield _of_class(member_record.Edits, lambda edits: member_record.encode_edits(*edits))
    yield Example("first member list", _members().encode())  # every member computes its origin


def _write_log(log: Any) -> None:
    log.recover()
    log.append((), None, SnapshotMeta(1, 1, b"members"))
    log.append(history.entries()[1:3], (history.TERM, 3, 2), None)
    log.sync()


def _log_segment(folder: Path) -> Examples:
    with closing(WriteAheadLog(folder)) as log:
        _write_log(log)
    for file in folder.iterdir():
        yield Example(file.name, file.read_bytes())


def _snapshot(folder: Path) -> Examples:
    with closing(MemoryStore(folder, node_id=1)) as store:
        store.apply(history.first_version_entries())
        saved: Queue[Exception | None] = Queue()
        meta = store.save_snapshot(saved.put)
        assert saved.get(timeout=60) is None
        file = store.export_snapshot(meta)
        yield Example(file.name, file.read_bytes())


def _digest(folder: Path) -> Examples:
    with closing(MemoryStore(folder, node_id=1)) as store:
        reported: Queue[digests.Digest] = Queue()
        store.report_digests(reported.put)
        store.apply(history.first_version_entries())
        yield Example("digest", reported.get(timeout=60).value)


def _data_directory(folder: Path) -> Examples:
    identity._write(folder, example_of(identity.Identity))
    yield Example("identity", (folder / "identity").read_bytes(), fields_of(identity.Identity))
    with closing(RocksStore(folder / "rocksdb", node_id=1)) as store:
        _write_log(store.raft_log)
        store.apply(history.first_version_entries())
        for family in sorted(set(store._binding.families()) - {"default"}):
            rows = list(store._binding.iterate(family, b"", None))
            yield Example(f"RocksDB family {family}", msgpack.packb(rows))


def _folder(folder: Path) -> Examples:
    settings = {"engine": "memory"}
    last = files.LastStart(settings, "a:1", "secret", ["b:1"], settings, settings, "/data", {})
    files.write_last_start(folder, last)
    yield Example(files.LAST_START, (folder / files.LAST_START).read_bytes(), allows_new_keys=True)
    names = (files.SOCKET, files.STATUS, files.SECRET, files.REFUSAL, files.LOADING, *files.STORED)
    yield Example("file names", " ".join(names).encode())


def _control_protocol(_: Path) -> Examples:
    start = control.Start({"engine": "memory"}, "0.1.0", {"address": "a:1"}, "a")
    for message in (
        control.Launch(start, control.Outdated(True, {}), 60.0, 1000, ["/app"]),
        control.Attach(start),
        control.Ready("a:1", "secret", start.settings, {"version": "0.1.0"}, "a"),
        control.Outdated(True, {"version": "0.1.0"}),
        control.Replace(start, {"version": "0.1.0"}),
        control.Handover(),
        control.Leases([1]),
        control.Stop(),
        control.Stopping([1]),
        control.Failed("the cause", "SettingsInvalid", True, start),
    ):
        name = type(message).__name__.lower()
        yield Example(name, control.encode(message), allows_new_keys=True)
    types = {name: type(value).__name__ for name, value in releases.own_release().items()}
    yield Example("release of a node", json.dumps(types).encode(), allows_new_keys=True)


FORMATS = {
    "client-protocol": Format("PROTOCOL_VERSION", envelope.PROTOCOL_VERSION, _client_protocol),
    "operations": Format("CLUSTER_VERSION_MAX", versions.CLUSTER_VERSION_MAX, _operations),
    "rules": Format("CLUSTER_VERSION_MAX", versions.CLUSTER_VERSION_MAX, _rules),
    "peer-protocol": Format(
        "PEER_PROTOCOL_VERSION", peer_header.PEER_PROTOCOL_VERSION, _peer_protocol
    ),
    "member-list": Format(
        "member_record.FORMAT_VERSION", member_record.FORMAT_VERSION, _member_list
    ),
    "log-segment": Format("segments.FORMAT_VERSION", segments.FORMAT_VERSION, _log_segment),
    "snapshot": Format("snapshot_format.FORMAT_VERSION", snapshot_format.FORMAT_VERSION, _snapshot),
    "digest": Format("DIGEST_FORMAT", digests.DIGEST_FORMAT, _digest),
    "rocksdb-and-identity": Format(
        "identity.FORMAT_VERSION", identity.FORMAT_VERSION, _data_directory
    ),
    "folder": Format("FOLDER_FORMAT_VERSION", files.FOLDER_FORMAT_VERSION, _folder),
    "control-protocol": Format(
        "CONTROL_PROTOCOL_VERSION", control.CONTROL_PROTOCOL_VERSION, _control_protocol
    ),
}


def golden_file(name: str) -> Path:
    """Returns the file with the examples of the format's current version."""
    return GOLDEN / "encodings" / f"{name}-{FORMATS[name].version}.json"
