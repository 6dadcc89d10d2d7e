"""Runs the decoders in a separate process and monitors it.

The monitored values are exceptions, time and memory for each input, memory growth, and the exit of
the process. The seed, the target and the `number` of an input determine its content. Therefore an
input that killed or blocked the process can be created again.
"""

import mmap
import random
import struct
import subprocess
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

import msgpack

from integration import module_command
from integration.fuzzing.mutation import Mutator, Parts
from integration.fuzzing.targets import Target

HANG_S = 60.0  # without a new input; the machine may be busy
WORKER = module_command("integration.fuzzing.worker")
_POLL_S = 0.1
STATE = struct.Struct("<QQQQ")  # index of the target, number of the input, inputs, accepted inputs


class Finding(Exception):
    """A problem found by fuzzing. `path` is the file with the input, if a single input caused the
    problem.
    """

    def __init__(self, sentence: str, path: Path | None = None) -> None:
        super().__init__(sentence)
        self.path = path


@dataclass(frozen=True, slots=True)
class Counts:
    """The numbers of inputs tried and accepted so far."""

    inputs: int
    accepted: int


def input_of(target: Target, seed: int, number: int) -> Parts:
    """Returns the input for this target, seed and number. The first numbers select the target's
    valid seeds.
    """
    if number < len(target.seeds):
        return target.seeds[number]
    rng = random.Random(f"{seed}/{target.name}/{number}")
    mutator = Mutator(rng)
    if rng.random() < 0.03:
        return mutator.noise()
    return mutator.mutate(rng.choice(target.seeds))


def write_input(folder: Path, target: Target, seed: int, number: int) -> Path:
    """Stores an input in a file for a later replay. Returns the path."""
    folder.mkdir(parents=True, exist_ok=True)
    path = folder / f"fuzz-{target.name.replace(' ', '-')}-{seed}-{number}.input"
    path.write_bytes(msgpack.packb((target.name, input_of(target, seed, number))))
    return path


def read_input(path: Path) -> tuple[str, Parts]:
    """Returns the name of the target and the input. Raises OSError or ValueError if the file is not
    readable or not valid.
    """
    name, parts = msgpack.unpackb(path.read_bytes(), use_list=False)
    return name, parts


def run(
    targets: dict[str, Target],
    seconds: float,
    seed: int,
    folder: Path,
    reported: Callable[[Counts], None] = lambda counts: None,
) -> Counts:
    """Tries inputs for `seconds` and returns the counts. Raises Finding at the first problem."""
    with tempfile.TemporaryFile() as shared, tempfile.TemporaryFile("w+") as message:
        shared.truncate(STATE.size)
        names = ",".join(targets)
        command = [*WORKER, names, str(seconds)]
        command += [str(seed), str(shared.fileno())]
        worker = subprocess.Popen(
            command,
            stdout=message,
            pass_fds=(shared.fileno(),),
            start_new_session=True,  # Ctrl-C must reach only this process
        )
        with mmap.mmap(shared.fileno(), STATE.size) as state:
            try:
                place, number, counts = _watch(worker, state, reported)
                code = worker.returncode
            finally:
                worker.kill()
                worker.wait()
        if code == 0:
            return counts
        target = list(targets.values())[place]
        end = f"no end after {HANG_S:.0f} s" if code is None else f"the process ended with {code}"
        message.seek(0)
        sentence = message.read().strip() or f"{target.name}: {end}"
        raise Finding(sentence, write_input(folder, target, seed, number))


def _watch(
    worker: subprocess.Popen[bytes], state: mmap.mmap, reported: Callable[[Counts], None]
) -> tuple[int, int, Counts]:
    """Waits until the worker has exited or hangs. Returns the index of its last target, the number
    of the input, and the counts."""
    last, since = b"", time.monotonic()
    while True:
        has_exited = worker.poll() is not None
        if (now := state[: STATE.size]) != last:
            last, since = now, time.monotonic()
        place, number, inputs, accepted = STATE.unpack(now)
        reported(counts := Counts(inputs, accepted))
        if has_exited or time.monotonic() - since > HANG_S:
            return place, number, counts
        time.sleep(_POLL_S)
