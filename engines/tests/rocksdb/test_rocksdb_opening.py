"""How a RocksDB binding is found, and how a binding closes while other threads use it."""

import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from threading import Event
from typing import Any

import pytest

from metastore.engines.contract import StorageFailed
from metastore.engines.rocksdb import binding, opening
from metastore.engines.rocksdb.binding import EngineMissing, end_iterators
from metastore.engines.rocksdb.opening import open_database
from metastore.engines.tests.rocksdb_files import LOG, binding_params, opened


def test_the_error_for_a_missing_binding_names_the_pip_extra_to_install(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    advice = r"pip install 'metastore-raft\[rocksdb\]' with Python 3\.14"
    monkeypatch.setattr(opening, "find_spec", lambda _: None)
    with pytest.raises(EngineMissing, match=advice):
        open_database(tmp_path)
    monkeypatch.setitem(sys.modules, "metastore.engines.rocksdb.rocksdict_binding", None)
    with pytest.raises(EngineMissing, match=advice):
        open_database(tmp_path, name="rocksdict")
    with pytest.raises(EngineMissing, match="leveldb"):
        open_database(tmp_path, name="leveldb")


@pytest.mark.extended
def test_an_unrelated_module_with_the_name_rocksdb_is_refused(tmp_path: Path) -> None:
    (tmp_path / "rocksdb.py").write_text("class Database: ...\n")
    program = (
        "from pathlib import Path\n"
        "from metastore.engines.rocksdb.binding import EngineMissing\n"
        "from metastore.engines.rocksdb.opening import open_database\n"
        "try: open_database(Path('data'), name='rocksdb')\n"
        "except EngineMissing as error: raise SystemExit(f'missing: {error}')\n"
    )
    path = ":".join([str(tmp_path), *sys.path])
    ran = subprocess.run(
        [sys.executable, "-c", program],
        env={"PYTHONPATH": path},
        cwd=tmp_path,
        capture_output=True,
        text=True,
    )
    assert "missing:" in ran.stderr
    assert "not the python-rocksdb" in ran.stderr


class SlowDatabase:
    """A database whose `get` blocks until the test sets `released`."""

    def __init__(self) -> None:
        self.entered, self.released = Event(), Event()
        self.calls: list[str] = []

    def get(self, _: object) -> bytes:
        self.calls.append("get")
        self.entered.set()
        self.released.wait()
        self.calls.append("got")
        return b"1"

    def close(self) -> None:
        self.calls.append("close")


@pytest.mark.parametrize("name", binding_params()[1:])
def test_close_waits_for_running_calls_and_refuses_new_ones(tmp_path: Path, name: str) -> None:
    """The module crashes the process if it is called after its close."""
    slow = SlowDatabase()
    with opened(tmp_path, name) as binding, ThreadPoolExecutor(2) as threads:
        inner: Any = binding
        inner._database, database = slow, inner._database
        reading = threads.submit(binding.get, LOG, b"a")
        try:
            slow.entered.wait()
            closing = threads.submit(binding.close)
            while not inner._is_closed:
                pass
            with pytest.raises(StorageFailed, match="closed"):
                binding.iterate(LOG, b"", None)
            with pytest.raises(StorageFailed, match="closed"), inner._call():
                pytest.fail("a closed database accepted a call")
        finally:
            slow.released.set()
        closing.result()
        assert reading.result() == b"1"
        assert slow.calls == ["get", "got", "close"]
        database.close()


def test_end_iterators_waits_for_a_scan_in_use_by_another_thread(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    entered, released = Event(), Event()

    def rows() -> Iterator[Any]:
        entered.set()
        released.wait()
        yield from [(b"a", b"1"), (b"b", b"2")]

    scan: Any = rows()
    monkeypatch.setattr(binding, "sleep", lambda _: released.set())
    with ThreadPoolExecutor(1) as threads:
        reading = threads.submit(next, scan)
        entered.wait()
        try:
            end_iterators([scan])
        finally:
            released.set()
        assert reading.result() == (b"a", b"1")
    assert list(scan) == []
