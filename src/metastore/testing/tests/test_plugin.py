"""Runs the fixtures in a separate process of pytest, like the tests of a user."""

import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from metastore import Unavailable
from metastore.testing import sharing
from metastore.testing.sharing import Shape, SharedClusters

PLUGIN = ("--disable-plugin-autoload", "-p", "metastore", "-p", "no:cacheprovider")


def run(folder: Path, text: str, *arguments: str) -> subprocess.CompletedProcess[str]:
    """Loads the plugins in `arguments` first, so that our fixtures would override theirs."""
    (folder / "test_user.py").write_text(text)
    (folder / "pytest.ini").write_text("[pytest]\naddopts = --strict-markers\n")
    environment = {k: v for k, v in os.environ.items() if not k.startswith(("PYTEST", "COV_"))}
    return subprocess.run(
        [sys.executable, "-m", "pytest", *arguments, *PLUGIN],
        cwd=folder,
        env=environment,
        capture_output=True,
        text=True,
    )


SHARED = """
import pytest

pids = []

def test_first(metastore_cluster, metastore_store):
    metastore_store.put("k", "v")
    assert metastore_cluster.node_ids == [1, 2]
    pids.append(metastore_cluster.pid(1))
    metastore_cluster.kill(2)

def test_second(metastore_cluster, metastore_store):
    assert metastore_store.get("k") is None
    assert metastore_cluster.pid(1) == pids[0], "the same cluster"
    assert metastore_cluster.running == [1, 2]

@pytest.mark.metastore(nodes=1, own=True, settings={"quota_bytes": 1_000_001})
class TestAlone:
    def test_third(self, metastore_cluster):
        assert metastore_cluster.node_ids == [1]
        assert metastore_cluster.status(1)["store"]["quota_bytes"] == 1_000_001
        assert False, "shows the logs"
"""


@pytest.mark.extended
def test_tests_share_a_cluster_that_is_reset_before_each_test(tmp_path: Path) -> None:
    done = run(tmp_path, SHARED, "--metastore-nodes", "2")
    assert "2 passed" in done.stdout, done.stdout
    assert "1 failed" in done.stdout
    assert "MetaStore nodes" in done.stdout
    assert "node 1 is running as process" in done.stdout


REDIRECTED = """
import asyncio, os, subprocess, sys, threading
import pytest
import metastore

SHELL = {"METASTORE_URL": "metastore://127.0.0.1:1", "METASTORE_SECRET_FILE": "missing"}
os.environ.update(SHELL)
left = {}

def test_every_way_leads_to_the_cluster(metastore_store, metastore_aio_store):
    metastore.open("data").put("open", "")
    metastore.Client().put("client", "")
    asyncio.run(metastore.aio.open("data").put("aio", ""))
    child = "import metastore; metastore.open('data').put('child', '')"
    subprocess.run([sys.executable, "-c", child], check=True)
    assert len(metastore_store.range("a", "z")) == 4
    assert len(asyncio.run(metastore_aio_store.range("a", "z"))) == 4
    assert not os.path.exists("data")
    assert "METASTORE_SECRET_FILE" not in os.environ

def test_leaves_jobs_and_a_lock(metastore_store, metastore_aio_store):
    async def start():
        ran = asyncio.Event()
        async def tick(): ran.set()
        left["aio"] = metastore_aio_store.every(0.01, tick)
        await ran.wait()

    app, ran = metastore.open("data"), threading.Event()
    left["job"] = app.every(0.01, ran.set)
    left["lock"] = app.lock("lock").__enter__()
    left["other"] = metastore.Client("127.0.0.1:1")
    assert app.once("once", lambda: None) and ran.wait(30)
    asyncio.new_event_loop().run_until_complete(start())  # the loop stays open

def test_finds_none_of_them(metastore_store):
    assert "stopped" in repr(left["job"]) and "stopped" in repr(left["aio"])
    assert "closed" not in repr(left["other"])
    assert not metastore_store.range(*metastore.ALL_KEYS)
    assert metastore_store.lock("lock").acquire(blocking=False)

def test_without_the_fixtures():
    assert SHELL.items() <= os.environ.items()

class TestOwnFixture:
    @pytest.fixture
    def store(self): return "mine"

    def test_it(self, store):
        assert store == "mine" and SHELL.items() <= os.environ.items()
        global early
        early = metastore.open("data")  # like a module that is imported outside a test

def test_after_an_early_open(metastore_store): pass
"""


@pytest.mark.extended
def test_a_program_uses_the_cluster_of_its_test_and_leaves_nothing_to_the_next(
    tmp_path: Path,
) -> None:
    done = run(tmp_path, REDIRECTED, "--metastore-nodes", "1", "-o", "metastore_redirect=false")
    assert "5 passed, 1 error" in done.stdout, done.stdout
    assert "test_user.early was opened before this test" in done.stdout


OWN_FIXTURE_FIRST = """
import os, subprocess, sys
import pytest
import metastore

@pytest.fixture
def app(monkeypatch):
    child = "import metastore; metastore.open('data').put('child', '')"
    subprocess.run([sys.executable, "-c", child], check=True)
    with metastore.open("data") as store:
        store.put("app", "")
        monkeypatch.delenv("METASTORE_URL")
        yield (later := [])
        store.delete("app")
        assert later[0].is_closed

@pytest.mark.metastore(own=True)
def test_it(app, metastore_store):
    assert metastore_store.get("child") and metastore_store.get("app")
    assert "METASTORE_URL" in os.environ
    app.append(metastore_store)
"""


@pytest.mark.extended
def test_a_fixture_that_is_named_before_ours_uses_the_cluster_of_its_test(tmp_path: Path) -> None:
    done = run(tmp_path, OWN_FIXTURE_FIRST, "--metastore-nodes", "1")
    assert done.returncode == 0, done.stdout
    assert not (tmp_path / "data").exists()


LEADERS_OF_A_FIXTURE = """
import asyncio
import pytest
import metastore, metastore.aio
from metastore.testing.waiting import eventually

def work(leadership):
    return leadership.lost.wait()

async def lead_in_loop():
    leader = metastore.aio.open("data").lead_in_background("feed", work)
    while not leader.is_leader:
        await asyncio.sleep(0.01)
    return leader

@pytest.fixture
def app():
    with asyncio.Runner() as runner:
        store = metastore.open("data")
        elected = store.namespace("a/").lead_in_background("relay", work)
        eventually("it leads", lambda: elected.is_leader)
        waiting = store.namespace("a/").lead_in_background("relay", work)
        leaders = [elected, waiting, runner.run(lead_in_loop())]
        yield
        assert [one for one in leaders if "stopped" not in repr(one)] == []
        store.put("still", "open")

def test_it(app, metastore_store):
    pass
"""


@pytest.mark.extended
def test_background_leaders_stop_before_the_teardown_of_earlier_fixtures(tmp_path: Path) -> None:
    done = run(tmp_path, LEADERS_OF_A_FIXTURE, "--metastore-nodes", "1")
    assert done.returncode == 0, done.stdout


CONFTEST = """
import os
import metastore

os.environ["METASTORE_URL"] = "metastore://127.0.0.1:1"
early = metastore.open("data")
"""
LATE = """
import metastore

store, ticks = metastore.open("data"), []
config = store.mirror("config/")
store.every(0.01, ticks.append, name="note")
"""
AT_IMPORT = """
import os, subprocess, sys, threading
import pytest
import metastore
from conftest import early
from metastore.testing.waiting import eventually

@pytest.mark.parametrize("turn", ["first", "second", "third"])
def test_without_a_fixture(turn):
    import late  # in the first test

    assert not early.range(*metastore.ALL_KEYS)
    with early:
        early.put(f"config/{turn}", "")
        ran = threading.Event()
        early.every(0.01, ran.set, name=turn)
        assert ran.wait(30)
    eventually("the mirror follows", lambda: list(late.config) == [turn])
    assert late.store.lock("lock").acquire(blocking=False)
    assert not late.ticks

def test_a_child_process(metastore_store):
    child = "import metastore; metastore.open('data').put('child', '')"
    subprocess.run([sys.executable, "-c", child], check=True)
    assert early.get("child") and metastore_store.get("child")

@pytest.mark.parametrize("turn", [1, 2])
def test_the_job_of_a_module_runs_with_the_clock(metastore_clock, turn):
    import late

    metastore_clock.advance(0.02)
    assert len(late.ticks) == 2 * turn

def test_the_job_of_a_module_runs_on_request(metastore_store, metastore_clock):
    import late

    late.ticks.clear()
    other = metastore_store.namespace("other/")
    for wrong in (metastore_store.job("note", kind="once"), other.job("note")):
        with pytest.raises(metastore.RequestRefused, match="there is no job"):
            wrong.run_now()
    metastore_store.job("note").run_now()
    metastore_clock.drain()
    assert len(late.ticks) == 1
"""


@pytest.mark.extended
def test_a_store_that_is_opened_at_an_import_is_redirected_and_works_in_each_test(
    tmp_path: Path,
) -> None:
    (tmp_path / "conftest.py").write_text(CONFTEST)
    (tmp_path / "late.py").write_text(LATE)
    done = run(tmp_path, AT_IMPORT, "--metastore-nodes", "1")
    assert "7 passed" in done.stdout, done.stdout
    assert not (tmp_path / "data").exists()


WRONG = """
import sys

import pytest

def test_nothing_of_the_kit_is_imported_before_a_test_uses_it():
    heavy = {"metastore.client", "zmq", "metastore.testing.local"}
    assert not heavy & set(sys.modules)

@pytest.mark.metastore(node=3)
def test_name(metastore_cluster): pass

@pytest.mark.metastore(5)
def test_position(metastore_cluster): pass

@pytest.mark.metastore(engine="disk")
def test_value(metastore_cluster): pass
"""


@pytest.mark.extended
def test_an_invalid_marker_is_reported_and_tests_without_a_cluster_do_not_import_the_kit(
    tmp_path: Path,
) -> None:
    done = run(tmp_path, WRONG, "-p", "no:xdist")
    assert "1 passed, 3 errors" in done.stdout, done.stdout
    assert "marker metastore: unknown option 'node'" in done.stdout
    assert "only keyword arguments" in done.stdout
    assert "engine = 'disk': expected one of memory, rocksdb" in done.stdout


UNRELATED = """
import atexit, os

os.environ["METASTORE_PORT"] = "9083"  # as for Hive
atexit.register(lambda: print("port at exit:", os.environ.get("METASTORE_PORT")))

def test_it(store, aio_store):
    assert store == aio_store == "theirs"
"""
THEIR_PLUGIN = """
import pytest

class Array:
    def __bool__(self): raise ValueError("the truth value is ambiguous")

def pytest_addoption(parser): parser.addoption("--weights", default=Array())

@pytest.fixture
def store(): return "theirs"

@pytest.fixture
def aio_store(): return "theirs"
"""


@pytest.mark.extended
def test_an_unrelated_project_keeps_its_fixtures_options_and_variables(tmp_path: Path) -> None:
    (tmp_path / "theirs.py").write_text(THEIR_PLUGIN)
    done = run(tmp_path, UNRELATED, "-p", "theirs")
    assert "1 passed" in done.stdout, done.stdout + done.stderr
    assert "port at exit: 9083" in done.stdout


class Stub:
    """Replaces a cluster, and records the calls."""

    def __init__(self, nodes: int, done: list[str]) -> None:
        self.node_ids = [1]
        self.fails = False
        self._name = f"cluster of {nodes}"
        self._done = done

    def __enter__(self) -> Stub:
        self._done.append(f"start {self._name}")
        return self

    def reset(self) -> None:
        self._done.append(f"reset {self._name}")
        if self.fails:
            raise Unavailable("beyond repair")

    def close(self) -> None:
        self._done.append(f"close {self._name}")


@pytest.fixture
def done(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    reported: list[str] = []
    monkeypatch.setattr(sharing, "LocalCluster", lambda **options: Stub(options["nodes"], reported))
    return reported


def test_only_the_two_most_recently_used_kinds_of_clusters_are_kept(
    done: list[str],
) -> None:
    clusters = SharedClusters()
    for nodes in (1, 3, 1, 5, 3):
        clusters.take(Shape({"nodes": nodes}))
    clusters.close()
    assert ", ".join(done) == (
        "start cluster of 1, start cluster of 3, reset cluster of 1, "
        "close cluster of 3, start cluster of 5, close cluster of 1, start cluster of 3, "
        "close cluster of 3, close cluster of 5"
    )


@pytest.mark.parametrize("harm", ["it cannot be repaired", "it has other members"])
def test_a_shared_cluster_that_cannot_be_reset_is_replaced(done: list[str], harm: str) -> None:
    clusters = SharedClusters()
    spoilt: Any = clusters.take(Shape({"nodes": 3}))
    if harm == "it cannot be repaired":
        spoilt.fails = True
    else:
        spoilt.node_ids = [1, 2]
    assert clusters.take(Shape({"nodes": 3})) is not spoilt
    assert done[-2:] == ["close cluster of 3", "start cluster of 3"]


def test_the_order_of_options_does_not_change_the_shape_of_a_cluster() -> None:
    one = Shape({"nodes": 3, "engine": "memory", "settings": {"a": 1, "b": 2}})
    other = Shape({"settings": {"b": 2, "a": 1}, "engine": "memory", "nodes": 3})
    assert one.key == other.key
    assert one.key != Shape({"nodes": 3, "engine": "memory", "settings": {"a": 1}}).key


@pytest.mark.extended
@pytest.mark.parametrize(("settings", "sync"), [({}, "never"), ({"sync": "always"}, "always")])
def test_a_shared_cluster_syncs_only_on_request(settings: dict[str, str], sync: str) -> None:
    with Shape({"nodes": 1, "settings": settings}).make() as cluster:
        assert f" sync={sync} " in cluster.logs(1)


HANGING_APP = """
import threading, metastore
from metastore.client.queues import consumer
from metastore.client.runs import hang_report

consumer.HANG_GRACE_S, hang_report.POLL_S, hang_report.REPORT_TTL_S = 0, 0.01, 2
store, released = metastore.Client(), threading.Event()
queue = store.queue("calls", max_attempts=1)

@queue.consume(time_limit_s=0.1)
def call(message): released.wait(60)
"""
AFTER_A_HANG = """
import time, app
from metastore.testing.waiting import eventually

def test_hangs(metastore_clock, metastore_store):
    app.queue.put("")
    metastore_clock.drain(raises=False)
    eventually("it is reported", lambda: metastore_store.activity().queues[0].abandoned_calls)

def test_next(metastore_store):
    time.sleep(1)  # longer than a report waits for its next write
    findings = metastore_store.activity().findings
    app.released.set()
    assert findings == ()
"""


def test_a_call_that_hangs_is_not_reported_to_the_next_test(tmp_path: Path) -> None:
    (tmp_path / "app.py").write_text(HANGING_APP)
    result = run(tmp_path, AFTER_A_HANG)
    assert "2 passed" in result.stdout, result.stdout
