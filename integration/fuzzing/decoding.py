"""Runs the decoders in a separate process and monitors it.

The monitored values are exceptions, time and memory for each input, memory growth, and the exit of
the process. The seed, the target and the `number` of an input determine its content. Therefore an
input that killed or blocked the process can be created again.
"""

import json
import mmap
import os
import random
import struct
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import IO

import msgpack
from fuzzing.mutation import Mutator, Parts
from fuzzing.targets import Target

HANG_S = 60.0  # without a new input; the machine may be busy
PACKAGES = Path(__file__).resolve().parent.parent  # the folder of the package fuzzing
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
    chance = random.Random(f"{seed}/{target.name}/{number}")
    mutator = Mutator(chance)
    if chance.random() < 0.03:
        return mutator.noise()
    return mutator.mutate(chance.choice(target.seeds))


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
        command = [sys.executable, str(PACKAGES / "fuzzing" / "worker.py"), names, str(seconds)]
        command += [str(seed), str(shared.fileno())]
        worker = subprocess.Popen(
            command,
            stdout=message,
            pass_fds=(shared.fileno(),),
            env=environment(),
            start_new_session=True,  # Ctrl-C must reach only this process
        )
        with mmap.mmap(shared.fileno(), STATE.size) as state:
            try:
                return _watch(
                    worker, state, message, list(targets.values()), (seed, folder, reported)
                )
            finally:
                worker.kill()
                worker.wait()


def environment() -> dict[str, str]:
    path = os.pathsep.join((str(PACKAGES), os.environ.get("PYTHONPATH", "")))
    return {**os.environ, "PYTHONPATH": path.rstrip(os.pathsep)}


def _watch(
    worker: "subprocess.Popen[bytes]",
    state: mmap.mmap,
    message: IO[str],
    targets: list[Target],
    run_of: tuple[int, Path, Callable[[Counts], None]],
) -> Counts:
    seed, folder, reported = run_of
    for place, number, counts in _states(worker, state, reported):
        if place < 0:
            return counts
        target = targets[place]
        if worker.returncode is None:
            sentence = f"{target.name}: no end after {HANG_S:.0f} s"
        elif worker.returncode == 1:
            message.seek(0)
            text = message.read()
            sentence = json.loads(text)["what"] if text else f"{target.name}: the worker failed"
        else:
            sentence = f"{target.name}: the process ended with {worker.returncode}"
        raise Finding(sentence, write_input(folder, target, seed, number))
    raise RuntimeError("the states of a worker end with its own end")


def _states(
    worker: "subprocess.Popen[bytes]", state: mmap.mmap, reported: Callable[[Counts], None]
) -> Iterator[tuple[int, int, Counts]]:
    """Yields once, when the worker has exited or hangs.

    The item contains the index of the target, the number of its input, and the counts. The index is
    -1 if the worker exited without a finding.
    """
    last, since = b"", time.monotonic()
    while True:
        returncode = worker.poll()
        now = state[: STATE.size]
        place, number, inputs, accepted = STATE.unpack(now)
        counts = Counts(inputs, accepted)
        reported(counts)
        if returncode is not None:
            yield (-1 if returncode == 0 else place), number, counts
            return
        if now != last:
            last, since = now, time.monotonic()
        elif time.monotonic() - since > HANG_S:
            yield place, number, counts
            return
        time.sleep(_POLL_S)
