"""The default tier's test of Celery. It may import only the dependency group `test`."""

import shutil
from pathlib import Path

import pytest

from integration.support.celery_workers import START_S, running_workers
from integration.support.opened_folders import Programs, next_line

EXAMPLE = Path(__file__).parents[2] / "examples/celery/tasks.py"


@pytest.mark.smoke
def test_a_worker_on_a_folder_runs_a_task_and_returns_its_result(programs: Programs) -> None:
    shutil.copy(EXAMPLE, programs.root)
    with running_workers(programs.root) as workers:
        worker = workers.start("--concurrency", "1")
        sender = programs.start(f"import tasks; print(tasks.add.delay(1, 2).get({START_S}))")
        workers.wait_for_log(worker)
        assert next_line(sender) == "3"
