"""Which children of `multiprocessing` run the jobs and consumers that a module declares."""

import os
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from textwrap import dedent, indent

import pytest

from metastore.client.runs.servers import INHERITED_WARNING, REIMPORTED_WARNING, SKIPPED_WARNING
from metastore.testing import LocalCluster

pytestmark = pytest.mark.private_hooks
SHOP = """
import metastore

store = metastore.Client(timeout_s=30)

def report(): ...

store.every(3600, report)
store.queue("exports").consume(print)
"""
TASKS = """
from metastore.client.runs.dispatcher import dispatchers

def started():
    return [one.name for one in dispatchers() if one._runner is not None]

STARTED_AT_IMPORT = started()

def started_at_import():
    return STARTED_AT_IMPORT

def import_shop():
    import shop
    return started()

def declare_job():
    import shop
    shop.store.every(3600, shop.report)
    return started()

def close_store():
    import shop
    shop.store.close()
"""
MAIN = """
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context
import metastore
from tasks import *

BOTH = ["report", "exports"]
{top}
if __name__ == "__main__":
{guarded}
"""
SKIPPED = f"{SKIPPED_WARNING}: name='report'"
INHERITED = f"{INHERITED_WARNING}: name='report'"
REIMPORTED = f"{REIMPORTED_WARNING}: name='report'"

type Run = Callable[..., list[str]]


@pytest.fixture
def run(node: LocalCluster, tmp_path: Path) -> Run:
    """Returns a function that runs MAIN, and returns the warnings of all its processes."""

    def run(guarded: str, top: str = "") -> list[str]:
        main = MAIN.format(top=top, guarded=indent(dedent(guarded), "    "))
        (tmp_path / "main.py").write_text(main)
        (tmp_path / "shop.py").write_text(SHOP)
        (tmp_path / "tasks.py").write_text(TASKS)
        done = subprocess.run(
            [sys.executable, "main.py"],
            cwd=tmp_path,
            env=os.environ | {"METASTORE_ENDPOINTS": node.endpoints[0]},
            capture_output=True,
            text=True,
        )
        assert done.returncode == 0, done.stderr
        return done.stderr.splitlines()

    return run


@pytest.mark.parametrize("method", ["spawn", "forkserver"])
def test_a_pool_skips_the_jobs_that_a_task_imports_until_start_jobs(run: Run, method: str) -> None:
    warnings = run(f"""
        import shop
        with get_context({method!r}).Pool(1) as pool:
            pool.apply(shop.report)  # unpickling the task imports its module
            assert pool.apply(started) == []
            pool.apply(metastore.start_jobs)
            assert pool.apply(started) == BOTH
    """)
    assert warnings == [SKIPPED]


def test_joblib_skips_the_jobs_that_a_task_imports(run: Run) -> None:
    warnings = run("""
        import joblib
        assert joblib.Parallel(2)([joblib.delayed(import_shop)()]) == [[]]
    """)
    assert warnings == [SKIPPED]


def test_a_task_starts_a_skipped_job_by_declaring_it(run: Run) -> None:
    warnings = run("""
        with ProcessPoolExecutor(1, get_context("spawn")) as pool:
            assert pool.submit(declare_job).result() == ["report"]
            pool.submit(metastore.start_jobs).result()
            assert pool.submit(started).result() == BOTH
    """)
    assert warnings == [SKIPPED]


def test_start_jobs_ignores_the_skipped_jobs_of_a_closed_client(run: Run) -> None:
    warnings = run("""
        with get_context("spawn").Pool(1) as pool:
            pool.apply(close_store)
            pool.apply(metastore.start_jobs)
            assert pool.apply(started) == []
    """)
    assert warnings == [SKIPPED]


def test_start_jobs_in_a_fork_server_does_not_apply_to_its_children(
    run: Run, tmp_path: Path
) -> None:
    (tmp_path / "preloaded.py").write_text("import metastore; metastore.start_jobs()")
    warnings = run("""
        context = get_context("forkserver")
        context.set_forkserver_preload(["preloaded"])
        with context.Pool(1) as pool:
            assert pool.apply(import_shop) == []
    """)
    assert warnings == [SKIPPED]


@pytest.mark.parametrize(
    "pool",
    [
        "get_context('spawn').Pool(1, initializer=metastore.start_jobs)",
        "get_context('fork').Pool(1)",
        "ThreadPool(1)",
    ],
)
def test_other_pools_start_the_jobs_that_a_task_imports(run: Run, pool: str) -> None:
    warnings = run(f"""
        from multiprocessing.pool import ThreadPool
        with {pool} as pool:
            assert pool.apply(import_shop) == BOTH
    """)
    assert warnings == []


def test_a_spawned_server_starts_the_jobs_that_it_imports(run: Run) -> None:
    guarded = """
        server = get_context("spawn").Process(target=serve)
        server.start()
        server.join()
        assert server.exitcode == 0
    """
    assert run(guarded, top="def serve(): assert import_shop() == BOTH") == []


@pytest.mark.parametrize("method", ["spawn", "forkserver"])
def test_a_pool_skips_the_jobs_of_the_main_module_until_start_jobs(run: Run, method: str) -> None:
    guarded = f"""
        with get_context({method!r}).Pool(1) as pool:
            assert pool.apply(started) == []
            pool.apply(metastore.start_jobs)
            assert pool.apply(started) == BOTH
    """
    assert run(guarded, top="import shop") == []


def test_a_fork_server_skips_the_jobs_of_a_module_that_it_preloads(run: Run) -> None:
    guarded = """
        (context := get_context("forkserver")).set_forkserver_preload(["shop", "tasks"])
        with context.Pool(1) as pool:
            assert pool.apply(started_at_import) == pool.apply(started) == []
            pool.apply(metastore.start_jobs)
            assert pool.apply(started) == BOTH
    """
    assert run(guarded) == []


def test_a_child_of_a_fork_server_starts_the_jobs_that_its_target_imports(run: Run) -> None:
    guarded = """
        (server := get_context("forkserver").Process(target=serve)).start()
        server.join()
        assert server.exitcode == 0
    """
    assert run(guarded, top="def serve(): assert import_shop() == BOTH") == []


def test_a_manager_skips_the_jobs_of_the_main_module(run: Run) -> None:
    top = """
        import shop
        from multiprocessing.managers import BaseManager

        class Probe:
            def started(self):
                return started()

        class Manager(BaseManager): ...

        Manager.register("Probe", Probe)
    """
    guarded = """
        with Manager(ctx=get_context("spawn")) as manager:
            assert manager.Probe().started() == []
    """
    assert run(guarded, top=dedent(top)) == []


OWN_PROCESS = """
import shop

class Server(get_context({method!r}).Process):
    def run(self):
        assert started() == {started}
"""


@pytest.mark.parametrize(
    ("method", "started", "warnings"),
    [("spawn", "BOTH", [REIMPORTED]), ("forkserver", "[]", [INHERITED])],
)
def test_another_child_starts_the_jobs_that_it_has_imported_itself(
    run: Run, method: str, started: str, warnings: list[str]
) -> None:
    guarded = """
        (server := Server()).start()
        server.join()
        assert server.exitcode == 0
    """
    assert run(guarded, top=OWN_PROCESS.format(method=method, started=started)) == warnings


@pytest.mark.parametrize("imports", ["import shop", ""], ids=["main module", "task"])
def test_defer_jobs_keeps_jobs_out_of_a_pool_without_a_warning(run: Run, imports: str) -> None:
    guarded = """
        metastore.start_jobs()
        with ProcessPoolExecutor(1, get_context("spawn")) as pool:
            assert pool.submit(import_shop).result() == []
    """
    assert run(guarded, top=f"metastore.defer_jobs()\n{imports}") == []


LEASE_IN_CHILD = """
import atexit, multiprocessing.util, warnings

warnings.filterwarnings("ignore", ".* use of fork", DeprecationWarning)
store = metastore.Client(timeout_s=30)

def finalize():
    with store.lock("totals"):
        store.put("finalized", "")

def register():
    if multiprocessing.get_start_method() != "spawn":  # whose `atexit` hooks come first
        multiprocessing.util.Finalize(None, finalize, exitpriority=-10)
    # The application's hook runs before the client's.
    atexit.register(lambda: store.put("seen", json=bool(store.get("child"))))
    store.put("child", "", lease=store.lease(600))
"""


@pytest.mark.parametrize("method", ["spawn", "forkserver", "fork"])
def test_a_child_releases_only_its_own_leases_when_it_exits(run: Run, method: str) -> None:
    guarded = f"""
        store.put("parent", "", lease=(lease := store.lease(600)))
        (child := get_context({method!r}).Process(target=register)).start()
        child.join()
        assert store.get_json("seen") and store.get("parent") and not store.get("child")
        assert store.get("finalized") or {method!r} == "spawn"
    """
    assert run(guarded, top=LEASE_IN_CHILD) == []
