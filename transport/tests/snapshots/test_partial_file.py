"""The partial file of an incoming snapshot: when it is kept, resumed, truncated and synced."""

import hashlib
import os
from io import BytesIO
from pathlib import Path

import pytest

from metastore.transport.snapshots.partial_file import IncomingFile, digest_of

CONTENT = b"0123456789"
DIGEST = hashlib.sha256(CONTENT).digest()


def test_a_file_is_synced_before_it_gets_its_final_name(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    names_at_sync: list[str] = []
    monkeypatch.setattr(
        os, "fsync", lambda number: names_at_sync.extend(p.name[:7] for p in tmp_path.iterdir())
    )
    file = IncomingFile(tmp_path, 10, DIGEST)
    file.add(CONTENT)
    whole = file.finish_or_none()
    assert whole is not None
    assert names_at_sync == ["partial"]
    assert whole.read_bytes() == CONTENT


def test_a_file_that_could_not_be_synced_is_deleted(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A second sync might succeed without writing the data. The snapshot would be incomplete, and
    the log entries that it replaces would be deleted.
    """

    def failing(descriptor: int) -> None:
        raise OSError(5, "Input/output error")

    file = IncomingFile(tmp_path, 10, DIGEST)
    file.add(CONTENT)
    monkeypatch.setattr(os, "fsync", failing)
    with pytest.raises(OSError, match="Input/output"):
        file.finish_or_none()
    assert not list(tmp_path.iterdir())


def test_only_the_partial_file_in_use_is_kept(tmp_path: Path) -> None:
    other = IncomingFile(tmp_path, 10, bytes(32))
    other.add(b"0")
    other.close()
    IncomingFile(tmp_path, 10, DIGEST).close()
    assert [path.name for path in tmp_path.iterdir()] == [f"partial-{DIGEST.hex()}-10"]


def test_bytes_beyond_the_size_are_cut_when_resuming(tmp_path: Path) -> None:
    (tmp_path / f"partial-{DIGEST.hex()}-10").write_bytes(CONTENT + b"more")
    file = IncomingFile(tmp_path, 10, DIGEST)
    assert file.is_complete
    whole = file.finish_or_none()
    assert whole is not None
    assert whole.read_bytes() == CONTENT


def test_reading_a_file_for_its_digest_can_be_stopped() -> None:
    assert digest_of(BytesIO(CONTENT), lambda: False) == (10, DIGEST)
    with pytest.raises(InterruptedError):
        digest_of(BytesIO(CONTENT), lambda: True)
