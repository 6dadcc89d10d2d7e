"""Records what power cuts would leave on real file systems, while real processes write to them.

disk_steps.c pauses the processes at each step, which is a sync or a change of a name. A cut copies
the disk images and the ledger of acknowledgements, and then lets the processes continue. One run
thus yields many cuts. A disk that reorders writes or ignores flushes is not modelled.
"""

import re
import shutil
import socket
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from enum import Enum, auto
from pathlib import Path
from typing import NamedTuple

from integration.support.hardware.disk_images import Machine, create_image, run, running_machine
from metastore.testing.waiting import eventually

LEDGER = "ledger"
RUN_S_MAX = 300.0
# A step is cut at these repetitions, so that syncs of the log do not crowd out the rare steps.
REPETITIONS = (1, 3, 30, 100)


class Moment(Enum):
    """The steps at which the power is cut. A run uses only one kind, because the journal commits
    of the second kind could hide a missing sync."""

    BEFORE_SYNC = auto()  # finds what was acknowledged before it was durable
    AFTER_NAME_CHANGE = auto()  # finds names that became durable before their data


class Cut(NamedTuple):
    step: str
    folder: Path  # contains the images and the ledger


class PowerCuts:
    """Disks below `root`, and the cuts that were recorded on them.

    A command pauses at its steps if it begins with the words `pausing`. It then makes progress only
    during `run_until`."""

    def __init__(self, root: Path, file_system: str) -> None:
        self._root = root
        self._file_system = file_system
        self._live = root / "live"
        self._live.mkdir()
        self.ledger = self._live / LEDGER
        self.ledger.touch()
        self.cuts: list[Cut] = []

        address = root / "steps"
        self._listener = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self._listener.bind(str(address))
        self._listener.listen()
        self._listener.settimeout(0.05)

        library = root / "disk_steps.so"
        source = Path(__file__).with_name("disk_steps.c")
        run("gcc", "-shared", "-fPIC", f'-DSOCKET_PATH="{address}"', "-o", library, source, "-ldl")
        # Writing a compiled module would be a step too.
        self.pausing = ["env", f"LD_PRELOAD={library}", "PYTHONDONTWRITEBYTECODE=1"]

    def add_disk(self, name: str) -> Path:
        """Creates an empty file system, and returns the path at which machines mount it."""
        create_image(self._live / f"{name}.image", self._file_system)
        return self._root / name

    @contextmanager
    def boot(self, cut: Cut | None = None) -> Iterator[Machine]:
        """Runs a machine on the original disks, or on the disks that a cut has left."""
        folder = cut.folder if cut else self._live
        with running_machine(self._file_system) as machine:
            for image in sorted(folder.glob("*.image")):
                machine.mount(image, self._root / image.stem)
            yield machine

    def run_until(
        self, machine: Machine, is_done: Callable[[], bool], cut_at: Moment | None = None
    ) -> None:
        """Lets the processes continue until the condition holds, and records cuts meanwhile."""
        counts: Counter[str] = Counter()
        for step in self._steps_until(is_done):
            moment = Moment.BEFORE_SYNC if step.startswith("sync ") else Moment.AFTER_NAME_CHANGE
            without_numbers = re.sub("[0-9a-f]{6,}|[0-9]+", "N", step)
            counts[without_numbers] += 1
            if moment is cut_at and counts[without_numbers] in REPETITIONS:
                if moment is Moment.AFTER_NAME_CHANGE:
                    machine.commit_journals()
                self.cut(machine, step)

    def _steps_until(self, is_done: Callable[[], bool]) -> Iterator[str]:
        """Yields each step while its thread is paused."""
        deadline = time.monotonic() + RUN_S_MAX
        while not is_done():
            assert time.monotonic() < deadline, f"the run did not finish within {RUN_S_MAX} s"
            try:
                connection, _ = self._listener.accept()
            except TimeoutError:
                continue
            with connection:
                if step := connection.recv(8192).decode():
                    yield step.replace(f"{self._root}/", "")

    def cut(self, machine: Machine, step: str) -> Cut:
        """Copies all disks and the ledger as they are at one instant."""
        cut = Cut(step, self._root / f"cut-{len(self.cuts)}")
        cut.folder.mkdir()

        def copy_while_idle() -> bool:
            before = machine.change_count()
            if before is None:
                return False
            run("cp", "--sparse=always", *machine.images, self.ledger, cut.folder)
            return machine.change_count() == before

        eventually("the disks do not change during a copy", copy_while_idle)
        self.cuts.append(cut)
        return cut

    def check_each(self, check: Callable[[Machine, Path], list[str]]) -> None:
        """Boots each cut, and expects `check` to find no losses against the cut's ledger. The
        files of a cut that fails are kept."""
        for cut in self.cuts:
            print(f"{self._file_system} {cut.folder.name}: {cut.step}")  # noqa: T201
            with self.boot(cut) as machine:
                losses = check(machine, cut.folder / LEDGER)
            assert not losses, f"{cut}: {losses}"
            shutil.rmtree(cut.folder)

    def close(self) -> None:
        self._listener.close()
        shutil.rmtree(self._live)
