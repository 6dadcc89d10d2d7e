"""One run of scripts/mutate: selects faults, checks their tests, tries each fault and reports."""

import queue
import tempfile
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor, as_completed
from contextlib import contextmanager
from pathlib import Path

from rich.console import Console
from rich.markup import escape
from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeElapsedColumn
from rich.table import Table

from integration.mutations.copies import Copy
from integration.mutations.faults import Fault, Misfit, position, problems
from integration.mutations.trying import (
    Report,
    Result,
    Running,
    Trial,
    Verdict,
    run_tests,
    try_fault,
)

ALL_CAUGHT, SOME_SURVIVED, WRONG_LIST = 0, 1, 2

type Tried = tuple[Fault, Trial]


def chosen(faults: Sequence[Fault], name: str, file: str) -> Sequence[Fault]:
    """Returns the faults whose name contains `name` and whose file path contains `file`."""
    return [fault for fault in faults if name in fault.name and file in fault.file]


def show_list(faults: Sequence[Fault], root: Path, console: Console) -> int:
    table = Table("fault", "line", "what it breaks", "caught by")
    for fault in faults:
        table.add_row(*map(escape, (fault.name, _place(fault, root), fault.breaks, _test(fault))))
    console.print(table)
    return ALL_CAUGHT


def run(faults: Sequence[Fault], root: Path, workers: int, limit_s: float, console: Console) -> int:
    """Tries the faults and prints their outcomes. Returns the exit code."""
    try:
        tried = try_all(faults, root, workers, limit_s, console)
    except Misfit as misfit:
        console.print(f"error: {misfit}", markup=False, highlight=False)
        return WRONG_LIST
    return show(tried, root, console)


def try_all(
    faults: Sequence[Fault], root: Path, workers: int, limit_s: float, console: Console
) -> Sequence[Tried]:
    """Returns each fault with its outcome, in the given order. Raises Misfit if the list does not
    match the source tree, or if a named test does not pass without a fault."""
    wrong = [sentence for fault in faults for sentence in problems(fault, root)]
    if wrong:
        raise Misfit("\n".join(wrong))
    running = Running()
    columns = (TextColumn("{task.description}"), BarColumn(), MofNCompleteColumn())
    with (
        tempfile.TemporaryDirectory(prefix="mutation-", ignore_cleanup_errors=True) as folder,
        Progress(*columns, TimeElapsedColumn(), console=console, transient=True) as progress,
        _pool(workers, running) as pool,
    ):
        task = progress.add_task("copies", total=len(faults))
        copies = list(
            pool.map(lambda number: Copy(root, Path(folder, str(number))), range(workers))
        )
        copies[0].check_imports(faults)
        progress.update(task, description="tests without faults")
        _check_tests(faults, copies, limit_s, running, pool)
        free: queue.SimpleQueue[Copy] = queue.SimpleQueue()
        for copy in copies:
            free.put(copy)
        outcomes = {}
        futures = {
            pool.submit(_in_free_copy, free, _trying(fault, limit_s, running)): fault
            for fault in faults
        }
        for future in as_completed(futures):
            outcomes[futures[future]] = future.result()
            progress.update(task, advance=1, description=futures[future].name)
    return [(fault, outcomes[fault]) for fault in faults]


@contextmanager
def _pool(workers: int, running: Running) -> Iterator[ThreadPoolExecutor]:
    """Yields a pool of threads that wait for test processes. Kills the processes when the block
    ends for any reason."""
    pool = ThreadPoolExecutor(workers)
    try:
        yield pool
    finally:
        running.stop()
        pool.shutdown(cancel_futures=True)


def _trying(fault: Fault, limit_s: float, running: Running) -> Callable[[Copy], Trial]:
    return lambda copy: try_fault(copy, fault, limit_s, running)


def _in_free_copy(free: queue.SimpleQueue[Copy], act: Callable[[Copy], Trial]) -> Trial:
    copy = free.get()
    try:
        return act(copy)
    finally:
        free.put(copy)


def _check_tests(
    faults: Sequence[Fault],
    copies: Sequence[Copy],
    limit_s: float,
    running: Running,
    pool: ThreadPoolExecutor,
) -> None:
    """Raises Misfit unless the named tests pass without a fault. A failing, skipped or missing test
    would catch every fault, or none."""
    tests = sorted({fault.caught_by for fault in faults})
    shares = [tests[number :: len(copies)] for number in range(len(copies))]
    reports = pool.map(
        lambda copy, share: run_tests(copy, share, limit_s, running) if share else None,
        copies,
        shares,
    )
    for share, report in zip(shares, reports, strict=True):
        if report is not None:
            check_passed(share, report)


def check_passed(tests: Sequence[str], report: Report) -> None:
    """Raises Misfit unless each test has a case that passed, and its other cases passed or were
    skipped. If only a skipped case can catch a fault, that fault is reported as not caught."""
    for test in tests:
        results = {case.result for case in report.of(test)}
        if results - {Result.SKIPPED} != {Result.PASSED}:
            message = ", ".join(sorted(one.value for one in results)) or "not run"
            raise Misfit(f"{test} without any fault: {message}\n{report.output[-3000:]}")


def _place(fault: Fault, root: Path) -> str:
    text = (root / fault.file).read_text("utf-8")
    return f"{fault.file}:{position(fault, text) + 1}"


def _test(fault: Fault) -> str:
    path, _, test = fault.caught_by.partition("::")
    return f"{Path(path).stem}::{test}"


def show(tried: Sequence[Tried], root: Path, console: Console) -> int:
    """Prints the table of verdicts, and explains each uncaught fault. Returns the exit code."""
    table = Table("fault", "line", "verdict", "caught by", "seconds")
    table.columns[4].justify = "right"
    for fault, outcome in tried:
        is_caught = outcome.verdict is Verdict.CAUGHT
        verdict = outcome.verdict.value if is_caught else f"[red]{outcome.verdict.value}[/]"
        place, test = escape(_place(fault, root)), escape(_test(fault))
        table.add_row(escape(fault.name), place, verdict, test, f"{outcome.seconds:.1f}")
    console.print(table)
    for fault, outcome in tried:
        if outcome.verdict is not Verdict.CAUGHT:
            text = f"{outcome.verdict.value}: {fault.name}. {fault.breaks}\n{outcome.explanation}"
            console.print(text, markup=False, highlight=False, soft_wrap=True)
    caught = sum(outcome.verdict is Verdict.CAUGHT for _, outcome in tried)
    console.print(f"{caught} of {len(tried)} faults caught", highlight=False)
    return ALL_CAUGHT if caught == len(tried) else SOME_SURVIVED
