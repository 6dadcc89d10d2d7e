"""The faulty disk records exactly the bytes that a sync has covered."""

from pathlib import Path

import pytest

from integration.support.faulty_node import Faults, FaultyFiles


@pytest.mark.parametrize(("size_bytes", "synced_bytes"), [(4096, 100), (60, 60)])
def test_neither_padding_nor_truncated_bytes_count_as_synced(
    tmp_path: Path, size_bytes: int, synced_bytes: int
) -> None:
    files = FaultyFiles(Faults(["--synced", str(tmp_path / "synced")]))
    (tmp_path / "log").write_bytes(b"x" * 100)
    descriptor = files.open_append(tmp_path / "log")
    files.truncate(descriptor, size_bytes)
    files.sync(descriptor)
    files.close(descriptor)
    assert (tmp_path / "synced").read_text() == f"{synced_bytes} log\n"
