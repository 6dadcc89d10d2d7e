"""The process that tries inputs: worker.py TARGETS SECONDS SEED DESCRIPTOR. Started by decoding.py.

Stores the number of each input before trying it. For a finding, prints its text and exits
with code 1. Exits with code 0 when the time is over.
"""

import gc
import logging
import mmap
import resource
import sys
import time
from contextlib import suppress
from pathlib import Path

import psutil

from integration.fuzzing.all_targets import all_targets
from integration.fuzzing.decoding import STATE, input_of
from integration.fuzzing.targets import Broken, Target, check

INPUT_CPU_S_MAX = 1.0
INPUT_MEMORY_MIB_MAX = 64  # plus INPUT_GROWTH_MAX times the input's size
INPUT_GROWTH_MAX = 128
GROWTH_MIB_MAX = 48  # of the process after its warm-up
WARM_UP = 0.25  # share of the time
_TURN = 40  # consecutive inputs of one target


def _memory_mib() -> float:
    gc.collect()
    return psutil.Process().memory_info().rss / (1 << 20)


def _peak_mib() -> float:
    """Returns the peak memory of this program only. On Linux, the value of getrusage would include
    the peak of the parent process.
    """
    try:
        status = Path("/proc/self/status").read_text()
    except FileNotFoundError:  # macOS, which counts in bytes
        return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / (1 << 20)
    return int(status.partition("VmHWM:")[2].split(maxsplit=1)[0]) / 1024


def _forget_peak() -> None:
    # Without this reset, one large input would hide the growth caused by later inputs. Some
    # containers do not allow the reset.
    with suppress(OSError):
        Path("/proc/self/clear_refs").write_text("5")


def try_one(target: Target, seed: int, number: int) -> bool:
    """Tries one input. Returns whether the target accepted it. Raises Broken if the target fails or
    needs too much time or memory.
    """
    parts = input_of(target, seed, number)
    size_mib = sum(map(len, parts)) / (1 << 20)
    peak_before, started = _peak_mib(), time.thread_time()
    accepted = check(target, parts)
    took, grown = time.thread_time() - started, _peak_mib() - peak_before
    if took > INPUT_CPU_S_MAX:
        raise Broken(f"{target.name} took {took:.1f} s for {size_mib:.2f} MiB")
    if grown > INPUT_MEMORY_MIB_MAX + INPUT_GROWTH_MAX * size_mib:
        raise Broken(f"{target.name} took {grown:.0f} MiB of memory for {size_mib:.2f} MiB")
    return accepted


def run(targets: list[Target], seconds: float, seed: int, state: mmap.mmap) -> None:
    started = time.monotonic()
    warm: float | None = None
    inputs = accepted = turn = 0
    while (passed := time.monotonic() - started) < seconds:
        if warm is None and passed > WARM_UP * seconds:
            warm = _memory_mib()
        _forget_peak()
        place = turn % len(targets)
        first = turn // len(targets) * _TURN
        for number in range(first, first + _TURN):
            state[:] = STATE.pack(place, number, inputs, accepted)
            accepted += try_one(targets[place], seed, number)
            inputs += 1
        turn += 1
    state[:] = STATE.pack(0, 0, inputs, accepted)
    grown = _memory_mib() - (warm or 0.0)
    if warm is not None and grown > GROWTH_MIB_MAX:
        raise Broken(f"the decoders' process grew by {grown:.0f} MiB after its warm-up")


def main() -> int:
    names, seconds, seed, descriptor = sys.argv[1:]
    logging.disable(logging.CRITICAL)  # refusals are logged, and most inputs are refused
    known = all_targets()
    with mmap.mmap(int(descriptor), STATE.size) as state:
        try:
            run([known[name] for name in names.split(",")], float(seconds), int(seed), state)
        except Broken as broken:
            print(broken, flush=True)
            return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
