"""The quick check of a data directory finds damage in the log, and reads no snapshots."""

from pathlib import Path

import pytest

from metastore.cli.doctor.data_directory import check_directory
from metastore.engines.contract import LogRecord
from metastore.engines.memory.wal import WriteAheadLog
from metastore.health.findings import ERROR, NOTE
from metastore.node.storage.identity import open_data_directory
from metastore.transport.protocol import schema


@pytest.fixture
def segment(tmp_path: Path) -> Path:
    """Returns the log file of a data directory with three entries."""
    directory = open_data_directory(tmp_path, 5, 1, "memory")
    log = WriteAheadLog(tmp_path / "wal")
    log.recover()
    data = schema.encode_batch([schema.encode_request([schema.put(b"key", b"x" * 40)])])
    log.append([LogRecord(1, index, 0, data) for index in (1, 2, 3)], (1, 1, 3), None)
    log.sync()
    log.close()
    directory.note_log()
    directory.close()
    (file,) = (tmp_path / "wal").glob("*.segment")
    return file


def test_an_intact_log_gives_no_finding_even_beside_a_damaged_snapshot(
    segment: Path, tmp_path: Path
) -> None:
    (tmp_path / "snapshots").mkdir()
    (tmp_path / "snapshots" / "0000000000000003-0000000000000001.snapshot").write_bytes(b"?")
    assert [*check_directory(tmp_path)] == []


def test_an_incomplete_last_record_is_a_note(segment: Path, tmp_path: Path) -> None:
    segment.write_bytes(segment.read_bytes()[:-5])
    found = [*check_directory(tmp_path)]
    assert {finding.severity for finding in found} == {NOTE}
    assert "the next start will truncate a torn record" in found[0].text


def test_damage_is_an_error_with_the_next_step(segment: Path, tmp_path: Path) -> None:
    data = bytearray(segment.read_bytes())
    data[len(data) // 2] ^= 1
    segment.write_bytes(data)
    (found,) = check_directory(tmp_path)
    assert found.severity == ERROR
    assert f"`metastore inspect --verify {tmp_path}`" in found.advice


def test_data_of_a_later_release_is_an_error_without_advice_to_replace_it(tmp_path: Path) -> None:
    (tmp_path / "identity").write_text('{"format": 99}')
    (found,) = check_directory(tmp_path)
    assert (found.severity, "later release" in found.text) == (ERROR, True)
    assert found.advice.startswith("install the release")


def test_a_directory_without_an_identity_is_an_error(tmp_path: Path) -> None:
    (found,) = check_directory(tmp_path)
    assert (found.severity, "not a data directory" in found.text) == (ERROR, True)
    assert found.advice.startswith("check the path")
