"""`inspect` shows everything that is on the disk, in words, and changes nothing."""

from pathlib import Path
from typing import Any

import pytest

from metastore.engines.contract import LogRecord, StorageDamaged
from metastore.engines.memory.wal import WriteAheadLog
from metastore.engines.tests.engines_under_test import save
from metastore.node.member_record import MemberRecord, encode_edits
from metastore.node.raft.model import Change, ChangeType, ConfigurationChange, EntryType
from metastore.node.storage.identity import open_data_directory
from metastore.node.tests.data_directories import (
    ENGINES,
    LAST_INDEX,
    REVISION,
    fingerprint,
    make_directory,
    quiet,
)
from metastore.offline.contents import MemoryContents
from metastore.offline.directory import identity_of
from metastore.offline.inspection import (
    BYTES_SHOWN_MAX,
    Selection,
    abbreviated,
    in_words,
    inspect_directory,
    literal,
    requests_of,
)
from metastore.offline.restore import opened_engine
from metastore.transport.protocol import schema
from metastore.transport.protocol.auth_ops import (
    AuthEnable,
    PermissionCheck,
    RoleGrant,
    RoleRevoke,
    UserAdd,
    UserGrant,
    UserHeader,
)
from metastore.transport.protocol.member_ops import Role
from metastore.transport.protocol.operations import (
    AlarmChange,
    Compact,
    ComputeDigest,
    Enqueue,
    ExtendedCancel,
    ExtendedEnqueue,
    LeaderAlarm,
    LeaseExpire,
    LeaseGrant,
    LeaseRevoke,
    Operation,
    QuarantineChange,
    Requeue,
    SessionClose,
    SessionHeader,
    TaggedEnqueue,
    Unquarantine,
)

engines = pytest.mark.parametrize("engine", ENGINES)
CONTENT = b'{"headers":{"auth":"s3cret"},"max_attempts":2}'


def pieces(path: Path, **wanted: Any) -> dict[str, list[dict[str, Any]]]:
    found: dict[str, list[dict[str, Any]]] = {}
    for kind, fields in inspect_directory(path, Selection(**wanted), quiet):
        found.setdefault(kind, []).append(fields)
    return found


def test_inspect_of_a_node_that_was_killed_before_it_had_a_log_creates_none(tmp_path: Path) -> None:
    path = tmp_path / "data"
    open_data_directory(path, 7, 1, "memory").close()
    before = fingerprint(path)
    assert pieces(path)["hard_state"] == [{"term": 0, "voted_for": 0, "commit_index": 0}]
    assert fingerprint(path) == before
    assert not (path / "wal").exists()


@engines
def test_inspect_shows_all_data_and_changes_no_file(tmp_path: Path, engine: str) -> None:
    path = make_directory(tmp_path / "data", engine, snapshot_after=4)
    before = fingerprint(path)
    found = pieces(path, keys=True)
    assert fingerprint(path) == before
    (identity,) = found["identity"]
    assert (identity["node_id"], identity["engine"], identity["incarnation"]) == (1, engine, 1)
    assert found["hard_state"] == [{"term": 2, "voted_for": 1, "commit_index": LAST_INDEX}]
    (base,) = found["log_base"]
    assert base == {"index": 1, "term": 1, "voters": (1,)}
    (snapshot,) = found["snapshot"]
    assert (snapshot["index"], snapshot["revision"]) == (5, 4)
    assert [entry["index"] for entry in found["entry"]] == [*range(2, LAST_INDEX + 1)]
    assert all(entry["type"] == "normal" and entry["is_committed"] for entry in found["entry"])
    (lease,) = found["lease"]
    assert (lease["lease"], lease["ttl_s"], lease["keys"]) == ("4d", 100, ["'leased'"])
    assert found["session"] == [{"session": "51"}]
    keys = {fields["key"]: fields["value"] for fields in found["key"]}
    expected = {"a": "2", "b": "1", "c": "yes", "d": "yes", "leased": "l"}
    assert keys == {f"'{key}'": f"'{value}'" for key, value in expected.items()}


@engines
@pytest.mark.parametrize("snapshot_after", [0, 4])
def test_inspect_shows_the_state_after_the_last_committed_entry(
    tmp_path: Path, engine: str, snapshot_after: int
) -> None:
    path = make_directory(tmp_path / "data", engine, snapshot_after=snapshot_after)
    (scalars,) = pieces(path)["scalars"]
    assert scalars["as_of_index"] == LAST_INDEX
    assert (scalars["revision"], scalars["keys"], scalars["alarms"]) == (REVISION, 5, [])


def test_inspect_shows_the_members_after_the_last_committed_entry(tmp_path: Path) -> None:
    path = make_directory(tmp_path / "data", "memory")
    place = ("tcp://a:1", "tcp://a:2", "tcp://a:3", "tcp://a:4")
    voter = MemberRecord(4, Role.VOTER.value, *place, directory_id=0xABC, priority=7)
    first = ConfigurationChange(
        (Change(ChangeType.ADD_LEARNER, 4),), context=encode_edits([voter], [9])
    )
    impossible = ConfigurationChange((Change(ChangeType.REMOVE, 1),))  # the last voter
    late = ConfigurationChange((Change(ChangeType.ADD_VOTER, 4),))
    log = WriteAheadLog(path / "wal")
    log.recover()
    changes = [
        LogRecord(2, index, EntryType.CONFIGURATION, change.encode())
        for index, change in enumerate((first, impossible, late), LAST_INDEX + 1)
    ]
    log.append(changes, (2, 1, LAST_INDEX + 2), None)
    log.close()
    found = pieces(path)
    assert [(one["node_id"], one["role"], one["state"]) for one in found["member"]] == [
        (1, "voter", "member"),
        (4, "voter", "joining"),
    ]
    assert found["member"][1]["directory_id"] == "abc"
    assert (found["member"][1]["snapshot"], found["member"][1]["priority"]) == ("tcp://a:4", 7)
    assert found["removed"] == [{"node_ids": [9]}]
    [[message]] = found["entry"][-3]["requests"]
    assert message == (
        "members: add learner 4; 4 is a voter at tcp://a:1, tcp://a:2, tcp://a:3, tcp://a:4 "
        "(directory abc, priority 7); 9 is removed permanently"
    )


def test_inspect_shows_only_entries_in_the_requested_range_of_indexes(tmp_path: Path) -> None:
    path = make_directory(tmp_path / "data", "memory")

    def indexes(**wanted: int) -> list[int]:
        return [entry["index"] for entry in pieces(path, **wanted).get("entry", [])]

    assert indexes(first_index=4, last_index=6) == [4, 5, 6]
    assert indexes(first_index=9) == [9, 10]
    assert indexes(last_index=2) == [2]
    assert indexes(first_index=99) == []


@engines
@pytest.mark.parametrize("index", [LAST_INDEX + 1, LAST_INDEX + 5])
def test_inspect_leaves_out_entries_that_a_snapshot_has_replaced(
    tmp_path: Path, engine: str, index: int
) -> None:
    path = make_directory(tmp_path / "data", engine)
    with opened_engine(path, identity_of(path)) as (store, log):
        log.recover()
        uncommitted = [LogRecord(2, LAST_INDEX + n, EntryType.NORMAL, b"") for n in (1, 2)]
        log.append(uncommitted, None, None)
        log.sync()
        for skipped in range(store.last_applied + 1, index + 1):
            store.skip(skipped, 7, b"")
        save(store)
    found = pieces(path)
    assert "entry" not in found
    (warning,) = found["warning"]
    assert f"ends at index {index} of term 7" in warning["what"]


def test_inspect_lists_the_log_before_it_reports_a_damaged_state(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def damaged(_: object) -> None:
        raise StorageDamaged("the state is damaged")

    path = make_directory(tmp_path / "data", "memory")
    intact = pieces(path)["entry"]
    monkeypatch.setattr(MemoryContents, "stored", damaged)
    listed: list[Any] = []
    with pytest.raises(StorageDamaged):
        listed.extend(inspect_directory(path, Selection(), quiet))
    assert [fields for kind, fields in listed if kind == "entry"] == intact


def test_inspect_shows_keys_only_if_requested(tmp_path: Path) -> None:
    path = make_directory(tmp_path / "data", "memory")
    assert "key" not in pieces(path)


# --- words


class AppendText(Operation, frozen=True):
    """An operation without words of its own."""

    key: bytes
    count: int


@pytest.mark.parametrize(
    ("operation", "words"),
    [
        (schema.put(b"a", b"1"), "put 'a' = '1'"),
        (schema.put(b"a", b"", lease=255), "put 'a' = '' under lease ff"),
        (schema.put(b"a", b"", ignore_value=True), "put 'a' = its current value"),
        (schema.put(b"a", b"1", ignore_lease=True), "put 'a' = '1' under its current lease"),
        (schema.delete_range(b"a"), "delete 'a'"),
        (schema.delete_range(b"a", b"b"), "delete 'a' to 'b'"),
        (schema.delete_range(b"\0", b"\0"), "delete all keys"),
        (schema.delete_range(b"k", b"\0"), "delete all keys from 'k'"),
        (schema.range_(b"a", limit=3, revision=9), "read 'a', at most 3, at revision 9"),
        (
            schema.txn([schema.compare(3, 0, b"a", b"1")], [schema.put(b"b", b"2")]),
            "if value of 'a' = '1' then [put 'b' = '2'] else [nothing]",
        ),
        (schema.txn([], [schema.put(b"b", b"2")]), "if always then [put 'b' = '2'] else [nothing]"),
        (Compact(7, False), "compact at revision 7"),
        (LeaseGrant(0, 10), "grant lease of any id for 10 s"),
        (LeaseRevoke(16), "revoke lease 10"),
        (SessionHeader(17, 3, 1), "as command 3 of session 11"),
        (LeaderAlarm(1, True), "raise the alarm NOSPACE"),
        (LeaderAlarm(2, False), "clear the alarm CORRUPT"),
        (AlarmChange(1, False), "clear the alarm NOSPACE"),
        (QuarantineChange(3, 33, True), "quarantine change node_id=3 directory_id=33 is_on=True"),
        (Unquarantine(3), "unquarantine node 3"),
        (ComputeDigest(), "compute digest"),
        (UserHeader("u", 3, 0), "as user 'u' of auth revision 3"),
        (UserAdd("u", b"hash"), "auth: user add 'u'"),
        (AuthEnable(b"s" * 32), "auth: enable"),
        (UserGrant("u", "r"), "auth: user grant 'u' 'r'"),
        (
            RoleGrant("r", 2, b"a", b"b"),
            "auth: role grant 'r' 'a' to 'b' readwrite",
        ),
        (RoleRevoke("r", b"a", b""), "auth: role revoke 'r' 'a'"),
        (PermissionCheck(2, b"a", b"\0"), "auth: permission check write all keys from 'a'"),
        (SessionClose(17), "close session 11"),
        (Enqueue(b"q", b"v", 5, 0, 7, 0), "add the message 'v' to 'q', delay_ms=5, priority=7"),
        (
            TaggedEnqueue(b"q", b"v", 0, 0, 0, 0, b"g", b"n", 5),
            "add the message 'v' to 'q', group='g', unique='n', unique_ms=5",
        ),
        (
            ExtendedEnqueue(b"q", b"v", 0, 0, 0, 0, b"g", b"n", 0, 9, 3, 1, CONTENT),
            "add the message 'v' to 'q', group='g', unique='n', expires_ms=9, group_limit=3, "
            "max_attempts=2, header_names=['auth'], replace=True",
        ),
        (ExtendedCancel(b"q", b"1", b"", 1), "cancel the message '1' of 'q', also if running"),
        (ExtendedCancel(b"q", b"", b"n", 0), "cancel the messages with the name 'n' of 'q'"),
        (ExtendedCancel(b"q", b"", b"", 0), "enable the properties of messages, for 'q'"),
        (Requeue(b"q", b"1"), "requeue the dead letter '1' of 'q'"),
        (AppendText(b"k", 3), "append text key='k' count=3"),
    ],
)
def test_an_operation_is_described_in_words(operation: Operation, words: str) -> None:
    assert in_words(operation) == words


def test_an_entry_can_be_described_with_whole_keys_and_values() -> None:
    request = schema.encode_request([schema.txn([], [schema.put(b"k" * 99, b"v" * 99)])])
    ((words,),) = requests_of(LogRecord(1, 2, 0, schema.encode_batch([request])), literal)
    assert f"put '{'k' * 99}' = '{'v' * 99}'" in words


def test_a_long_value_is_truncated_and_shown_with_its_length() -> None:
    assert abbreviated(b"x" * (BYTES_SHOWN_MAX + 1)) == f"'{'x' * BYTES_SHOWN_MAX}'… (65 bytes)"
    assert abbreviated(b"x" * BYTES_SHOWN_MAX) == f"'{'x' * BYTES_SHOWN_MAX}'"
    assert abbreviated(b"\xff\n") == "b'\\xff\\n'"


@pytest.mark.parametrize(
    ("entry", "words"),
    [
        (LogRecord(1, 2, 0, b""), []),
        (LogRecord(1, 2, 0, b"\xc1"), ["bytes that are not a batch"]),
        (LogRecord(1, 2, 0, schema.encode_batch([b"\xc1"])), ["an invalid request"]),
        (
            LogRecord(3, 2, 0, schema.encode_internal(3, [LeaseExpire(255, 1)])),
            ["the leader of term 3: lease expire lease=ff renewed_at=1"],
        ),
        (
            LogRecord(1, 2, 2, ConfigurationChange((Change(ChangeType.ADD_LEARNER, 4),)).encode()),
            ["members: add learner 4"],
        ),
        (LogRecord(1, 2, 2, b""), ["leave the joint configuration"]),
        (LogRecord(1, 2, 2, b"\0\5"), ["a membership change that cannot be read"]),
    ],
)
def test_an_entry_is_described_even_if_it_cannot_be_decoded(
    entry: LogRecord, words: list[str]
) -> None:
    found = ["; ".join(request) for request in requests_of(entry)]
    assert len(found) == len(words)
    assert all(expected in message for expected, message in zip(words, found, strict=True))
