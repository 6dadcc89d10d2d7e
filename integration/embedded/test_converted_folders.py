"""`engine="rocksdb"` converts a folder while its applications keep running."""

import itertools
from concurrent.futures import ThreadPoolExecutor

import pytest

import metastore
from integration.support.opened_folders import Programs, node_of
from metastore.embedded import files
from metastore.testing.waiting import eventually

pytestmark = [pytest.mark.extended, pytest.mark.rocksdb]

# Each fault lasts as long as the file with its name exists beside the folder.
FAULTY_NODE = """
import os, resource, sys
if "metastore.embedded.launcher" in sys.orig_argv:
    from metastore.node.storage.conversion import Conversion
    has = lambda name: os.path.exists(os.path.join(os.path.dirname(__file__), name))
    if has("no-package"):
        sys.modules["rocksdict"] = None
    run = Conversion.run
    def faulty_run(self):
        while has("slow"):
            pass
        limits = resource.getrlimit(resource.RLIMIT_FSIZE)
        if has("failing-writes"):
            resource.setrlimit(resource.RLIMIT_FSIZE, (500_000, limits[1]))
        try:
            run(self)
        finally:
            resource.setrlimit(resource.RLIMIT_FSIZE, limits)
        if has("late-failure"):
            raise OSError("late failure")
    Conversion.run = faulty_run
"""


@pytest.fixture(autouse=True)
def faulty_node(programs: Programs, monkeypatch: pytest.MonkeyPatch) -> None:
    (programs.root / "sitecustomize.py").write_text(FAULTY_NODE)
    monkeypatch.syspath_prepend(programs.root)


def engine_of(store: metastore.Client) -> str:
    store.get("key")  # waits for the node
    return store.admin.status()[1].engine


def start_count(programs: Programs) -> int:
    return (programs.folder / files.LOG).read_text().count("node started")


def test_a_full_folder_keeps_its_messages_leases_and_settings(
    programs: Programs, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("METASTORE_QUOTA_BYTES", str(2 << 20))
    store = programs.open()
    monkeypatch.delenv("METASTORE_QUOTA_BYTES")
    store.put("result", "42", ttl_s=600)
    result, queue, messages = store.get("result"), store.queue("tasks"), []
    with pytest.raises(metastore.RequestRefused, match="space"):  # noqa: PT012
        for number in itertools.count():
            messages.append((queue.put(text := f"{number:50000}"), text))
    (status,) = programs.open(engine="rocksdb").admin.status().values()
    assert (status.engine, status.quota_bytes) == ("rocksdb", 2 << 20)
    assert store.get("result") == result
    for message in messages:
        taken = queue.take(timeout_s=30)
        assert taken is not None
        assert (taken.id, taken.text) == message
        taken.done()


@pytest.mark.parametrize("engine", [None, "memory"])
def test_an_application_from_before_the_conversion_restarts_the_node(
    programs: Programs, engine: str | None
) -> None:
    store = programs.open(engine=engine)
    store.put("key", "value")
    programs.open(engine="rocksdb").close()
    assert (engine_of(store), start_count(programs)) == ("rocksdb", 2)
    with pytest.raises(metastore.SettingsInvalid, match="cannot be converted back"):
        programs.open(engine="memory")
    node_of(programs.folder).kill()
    assert store.get_text("key") == "value"
    assert (engine_of(store), start_count(programs)) == ("rocksdb", 3)


def test_a_lock_outlasts_a_conversion_that_is_longer_than_its_ttl(
    programs: Programs, caplog: pytest.LogCaptureFixture
) -> None:
    store, gate = programs.open(), programs.root / "slow"
    with store.lock("lock", ttl_s=2) as held, ThreadPoolExecutor() as pool:
        gate.touch()
        opening = pool.submit(programs.open, engine="rocksdb")
        try:
            eventually("`open` shows the progress", lambda: "which is starting" in caplog.text)
        finally:
            gate.unlink()
        with pytest.raises(metastore.TimedOut), opening.result().lock("lock", timeout_s=3):
            pass
        assert held.is_held


@pytest.mark.parametrize(
    ("fault", "message", "engine", "starts"),
    [
        ("no-package", "requires the rocksdict package", "memory", 1),
        ("failing-writes", "it is intact.*File too large", "memory", 2),
        ("late-failure", "late failure", "rocksdb", 2),
    ],
)
def test_after_a_failure_the_folder_runs_with_the_engine_of_its_data(
    programs: Programs, fault: str, message: str, engine: str, starts: int
) -> None:
    store = programs.open(engine="memory")
    store.put("key", value := "x" * 600_000)
    (programs.root / fault).touch()
    with pytest.raises(metastore.MetastoreError, match=message):
        programs.open(engine="rocksdb")
    assert store.get_text("key") == value
    assert (engine_of(programs.open()), start_count(programs)) == (engine, starts)
    assert (programs.folder / "node/rocksdb").exists() == (engine == "rocksdb")


def test_a_reset_to_the_default_keeps_rocksdb(programs: Programs) -> None:
    programs.open(engine="rocksdb").close()
    assert programs.command("stop").returncode == 0
    assert engine_of(programs.open(engine="")) == "rocksdb"
