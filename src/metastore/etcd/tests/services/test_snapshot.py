"""Snapshots over the API: the pieces and the final hash, errors, and no remaining files."""

import asyncio
import hashlib
import threading
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest

from metastore.client.errors import PermissionDenied, Unavailable
from metastore.engines.contract import SnapshotMeta
from metastore.engines.disk.files import Files
from metastore.engines.memory.records import MemoryRecords
from metastore.engines.snapshots.snapshot_format import SnapshotHeader, write_snapshot
from metastore.engines.state import State
from metastore.etcd.calls import ApiError, Caller, Status
from metastore.etcd.protocol.messages import rpc
from metastore.etcd.services import maintenance, snapshot
from metastore.etcd.services.maintenance import MaintenanceService
from metastore.etcd.services.snapshot import BLOB_BYTES, SnapshotFiles, convert
from metastore.node.member_record import Membership
from metastore.offline.etcd.bolt import BoltReader
from metastore.transport.protocol.results import RangeOk

REVISION = 40


def write_backup(path: Path, value_bytes: int = 100_000) -> None:
    state = State(MemoryRecords())
    state.keys.revision = REVISION
    versions = [
        (b"%06d" % number, bytes(value_bytes), number, number, 1, 0)
        for number in range(2, REVISION + 1)
    ]
    meta = SnapshotMeta(50, 3, Membership().encode())
    header = SnapshotHeader(meta, REVISION, 0)
    write_snapshot(path, Files(), header, versions, (), state.meta_rows())


class OneNode:
    """A node client to a node whose cluster has a leader."""

    private_id = b""
    context = security = None
    client_address = "tcp://127.0.0.1:1"

    async def execute_unchecked(self, operation: Any, **_: Any) -> Any:
        return RangeOk(REVISION, (), False, 0)


class SlowNode(OneNode):
    """A node client whose reads time out."""

    def __init__(self, *, leader_id: int, leaderless_s: float) -> None:
        self._status = SimpleNamespace(leader_id=leader_id, leaderless_s=leaderless_s)

    async def execute_unchecked(self, operation: Any, **_: Any) -> Any:
        raise ApiError(Status.UNAVAILABLE, "etcdserver: request timed out")

    async def status(self) -> Any:
        return self._status


@pytest.fixture(autouse=True)
def _temporary_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))


@pytest.fixture
def asked(monkeypatch: pytest.MonkeyPatch) -> list[dict[str, Any]]:
    """Records the requests for backups, and writes a small backup for each of them."""
    found: list[dict[str, Any]] = []

    def fetch(context: Any, endpoint: str, target: Path, **options: Any) -> None:
        found.append({"endpoint": endpoint} | options)
        write_backup(target)

    monkeypatch.setattr(snapshot, "fetch_backup", fetch)
    return found


async def collect(files: SnapshotFiles) -> list[Any]:
    return [message async for message in files.messages()]


@pytest.mark.extended
def test_the_pieces_form_an_etcd_snapshot_and_report_the_remaining_bytes(
    tmp_path: Path, asked: list[dict[str, Any]]
) -> None:
    messages = asyncio.run(collect(SnapshotFiles(OneNode())))
    *pieces, last = messages
    database = b"".join(piece.blob for piece in pieces)
    assert last.blob == hashlib.sha256(database).digest()
    assert last.remaining_bytes == 0
    left = len(database)
    for piece in pieces:
        left -= len(piece.blob)
        assert piece.remaining_bytes == left
        assert 0 < len(piece.blob) <= BLOB_BYTES
    assert len(pieces) > 10
    assert {message.version for message in messages} == {"3.5.0"}
    assert list(tmp_path.iterdir()) == []
    (tmp_path / "database").write_bytes(database)
    with BoltReader(tmp_path / "database") as reader:
        assert len(list(reader.items(b"key"))) == REVISION - 1


@pytest.mark.parametrize(
    ("node", "has_leader"),
    [
        (OneNode(), True),
        (SlowNode(leader_id=2, leaderless_s=0.0), True),
        (SlowNode(leader_id=0, leaderless_s=0.0), False),
        (SlowNode(leader_id=2, leaderless_s=9.0), False),  # a learner whose leader has failed
    ],
)
def test_a_snapshot_requires_current_data_only_if_the_cluster_has_a_leader(
    asked: list[dict[str, Any]], monkeypatch: pytest.MonkeyPatch, node: OneNode, has_leader: bool
) -> None:
    monkeypatch.setattr(snapshot, "convert", AsyncMock(side_effect=Path.rename))
    asyncio.run(collect(SnapshotFiles(node)))
    (request,) = asked
    assert request["is_current"] == has_leader
    assert request["endpoint"] == OneNode.client_address


@pytest.mark.parametrize(
    ("error", "status"),
    [
        (PermissionDenied("not for this key"), Status.PERMISSION_DENIED),
        (Unavailable("2 backups are under way"), Status.UNAVAILABLE),
        (OSError(28, "No space left on device"), Status.UNKNOWN),
    ],
)
def test_a_failed_backup_returns_the_reason_and_leaves_no_files(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, error: Exception, status: Status
) -> None:
    def fetch(*_: Any, **__: Any) -> None:
        raise error

    monkeypatch.setattr(snapshot, "fetch_backup", fetch)
    with pytest.raises(ApiError) as caught:
        asyncio.run(collect(SnapshotFiles(OneNode())))
    assert caught.value.code == status
    assert str(error.args[-1]) in caught.value.message
    assert list(tmp_path.iterdir()) == []


@pytest.mark.extended
def test_a_failed_conversion_returns_the_error_text_of_the_conversion_command(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(
        snapshot, "fetch_backup", lambda c, e, target, **_: target.write_bytes(b"no backup")
    )
    with pytest.raises(ApiError, match=r"nothing was converted: .* unexpected end of file"):
        asyncio.run(collect(SnapshotFiles(OneNode())))
    assert list(tmp_path.iterdir()) == []


async def test_a_cancelled_snapshot_call_stops_fetching_the_backup(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    began, ended = threading.Event(), threading.Event()

    def fetch(context: Any, endpoint: str, target: Path, *, progress: Any, **_: Any) -> None:
        began.set()
        try:
            while True:
                progress(0, 0)
        finally:
            ended.set()

    monkeypatch.setattr(snapshot, "fetch_backup", fetch)
    task = asyncio.ensure_future(collect(SnapshotFiles(OneNode())))
    await asyncio.to_thread(began.wait, 20)
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task
    assert await asyncio.to_thread(ended.wait, 20)
    assert list(tmp_path.iterdir()) == []


@pytest.mark.extended
async def test_at_most_two_snapshots_are_created_at_a_time(
    asked: list[dict[str, Any]], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(snapshot, "COMMAND", ("-c", "import os, sys; os.rename(*sys.argv[1:])"))
    files = SnapshotFiles(OneNode())
    under_way = [files.messages() for _ in range(snapshot.AT_ONCE_MAX)]
    for messages in under_way:
        await anext(messages)
    third = asyncio.ensure_future(collect(files))
    for _ in range(20):
        await asyncio.sleep(0)
    assert len(asked) == snapshot.AT_ONCE_MAX
    await under_way[0].aclose()  # type: ignore[attr-defined]
    assert len(await third) > 10
    await under_way[1].aclose()  # type: ignore[attr-defined]


@pytest.mark.extended
async def test_a_conversion_that_is_cancelled_leaves_no_process(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(snapshot, "COMMAND", ("-c", "import time; time.sleep(600)"))
    started: list[Any] = []
    create = asyncio.create_subprocess_exec

    async def noting(*arguments: Any, **options: Any) -> Any:
        started.append(await create(*arguments, **options))
        return started[-1]

    monkeypatch.setattr(asyncio, "create_subprocess_exec", noting)
    task = asyncio.ensure_future(convert(tmp_path / "backup", tmp_path / "snapshot"))
    while not started:
        await asyncio.sleep(0.001)
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task
    assert started[0].returncode is not None


@pytest.mark.extended
def test_a_conversion_that_fails_without_output_is_reported_with_its_exit_code(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(snapshot, "COMMAND", ("-c", "raise SystemExit(9)"))
    with pytest.raises(OSError, match="code 9"):
        asyncio.run(convert(tmp_path / "backup", tmp_path / "snapshot"))


async def test_a_caller_is_checked_again_when_the_node_has_caught_up(
    tmp_path: Path, asked: list[dict[str, Any]], monkeypatch: pytest.MonkeyPatch
) -> None:
    class LaggingNode(OneNode):
        async def check(self, *_: Any, **__: Any) -> None:
            if asked:
                raise ApiError(Status.PERMISSION_DENIED, "the user was deleted")

    monkeypatch.setattr(maintenance, "log_snapshot", lambda *_: "ann")
    node: Any = LaggingNode()
    with pytest.raises(ApiError, match="was deleted"):
        await anext(MaintenanceService(node).snapshot(rpc.SnapshotRequest(), Caller()))
    assert list(tmp_path.iterdir()) == []
