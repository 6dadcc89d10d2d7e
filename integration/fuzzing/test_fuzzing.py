"""A short run of scripts/fuzz for the decoders, and tests of the fuzzer itself.

The fuzzer must find undocumented errors, inputs that need too much time or memory, crashes and
hangs.
"""

import gc
import os
import re
import signal
import subprocess
import sys
import tracemalloc
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from integration import ROOT
from integration.fuzzing import decoding, dependent_requests, forged_keys, queue_model, session
from integration.fuzzing.all_targets import all_targets
from integration.fuzzing.decoding import Finding, input_of
from integration.fuzzing.mutation import Parts
from integration.fuzzing.targets import Broken, Target, check
from metastore.transport.protocol import rules

TARGETS = all_targets()
INPUTS = int(os.environ.get("METASTORE_FUZZ_INPUTS", "150"))  # for each decoder
SEED = int(os.environ.get("METASTORE_FUZZ_SEED", "1"))
SEEDS: tuple[Parts, ...] = ((b"\x93\x01\xa3two\xc4\x05three", b"text"), (b"",), (b"[[a]]\nb = 1",))


def broken(decode: Callable[[Parts], Any], **more: Any) -> Target:
    return Target("a decoder", SEEDS, decode, (ValueError,), **more)


@pytest.mark.parametrize("name", TARGETS)
def test_every_decoder_accepts_its_valid_inputs(name: str) -> None:
    assert all(check(TARGETS[name], parts) for parts in TARGETS[name].seeds)


@pytest.mark.long
@pytest.mark.parametrize("name", TARGETS)
def test_modified_inputs_break_no_rule_of_any_decoder(
    name: str, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("CRITICAL")
    for number in range(INPUTS):
        try:
            check(TARGETS[name], input_of(TARGETS[name], SEED, number))
        except Broken as finding:
            pytest.fail(f"{finding} (input {number} of seed {SEED})")


@settings(max_examples=300)
@given(name=st.sampled_from(sorted(TARGETS)), parts=st.lists(st.binary(), min_size=1, max_size=4))
def test_random_bytes_break_no_rule_of_any_decoder(name: str, parts: list[bytes]) -> None:
    check(TARGETS[name], tuple(parts))


# The decoders of msgpack from other processes, and the bytes that precede the msgpack.
FROM_SOCKETS = {
    "client frame": b"",
    "request": b"",
    "member request": b"",
    "request id": b"",
    "status question": b"",
    "status reply": b"",
    "machine value": b"",
    "node frame": b"",
    "backup answer": b"",
    "events": b"",
    "results": b"",
    "join answer": b"",
    "members": b"",
    "member edits": b"",
    "snapshot metadata": b"",
    "snapshot sender": b"",
    "snapshot receiver": b"",
    "raft messages": b"\x01",
    "notices": b"\x06",
}


def unfilled_arrays(levels: int, length: int, size: int) -> bytes:
    """Returns `size` bytes of nested arrays that each declare `length` elements."""
    header = b"\xdd" + length.to_bytes(4)
    return (header * levels).ljust(size, b"\xc0")


def traced_bytes(name: str, data: bytes) -> tuple[int, int]:
    """Returns the memory that remains allocated after decoding `data`, and the peak."""
    parts = (FROM_SOCKETS[name] + data,)
    tracemalloc.start()
    try:
        check(TARGETS[name], parts)
        gc.collect()
        return tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()


@pytest.mark.smoke  # so that it also runs with the lowest version of msgpack
@pytest.mark.parametrize(
    ("levels", "size"), [(50, 250), (500, 100_000), (1020, 100_000), (400, 4000), (20, 1_500_000)]
)
@pytest.mark.parametrize("name", FROM_SOCKETS)
def test_array_lengths_without_their_elements_allocate_no_memory(
    name: str, levels: int, size: int
) -> None:
    for length in (99_999, size - 1):  # by default, msgpack refuses a length above the size
        _, peak = traced_bytes(name, unfilled_arrays(levels, length, size))
        assert peak < max(2 << 20, 3 * size)


@pytest.mark.smoke
def test_the_fuzzer_allocates_no_memory_for_its_own_hostile_input() -> None:
    target = Target("a decoder", ((unfilled_arrays(300, 99_999, 100_000),),), print, ())
    tracemalloc.start()
    try:
        for number in range(100):
            input_of(target, 1, number)
        assert tracemalloc.get_traced_memory()[1] < 16 << 20
    finally:
        tracemalloc.stop()


@pytest.mark.smoke
@pytest.mark.parametrize("name", FROM_SOCKETS)
def test_refused_input_leaks_no_memory(name: str) -> None:
    """The array is complete, so it passes the guard, but its last element is invalid UTF-8.
    Before 1.2.1, msgpack never frees such an array.
    """
    leaked, _ = traced_bytes(name, b"\x91\xdc\xff\xff" + b"\x90" * 0xFFFE + b"\xa1\xff")
    assert leaked < 64 << 10


def test_the_decoder_accepts_some_of_the_modified_frames_and_refuses_most() -> None:
    target = TARGETS["client frame"]
    accepted = sum(check(target, input_of(target, 1, number)) for number in range(1000))
    assert 20 < accepted < 500


def test_a_log_whose_snapshot_has_the_highest_possible_index_is_refused_as_damaged() -> None:
    """The error must be StorageDamaged, and not an OverflowError from struct."""
    hard_state, _, *entries = TARGETS["rocksdb log"].seeds[0]
    assert not check(TARGETS["rocksdb log"], (hard_state, b"\xff" * 16, *entries))


@pytest.mark.parametrize("seed", range(3))
def test_dependent_requests_need_little_memory_and_have_one_outcome(
    seed: int, tmp_path: Path
) -> None:
    dependent_requests.play_round(f"{SEED}/{seed}", tmp_path)


@pytest.mark.parametrize("seed", range(3))
def test_forged_internal_keys_leave_a_valid_state_on_both_engines(
    seed: int, tmp_path: Path
) -> None:
    forged_keys.play_round(f"{SEED}/{seed}", tmp_path)


@pytest.mark.parametrize("seed", range(3))
def test_a_queue_follows_its_model_on_both_engines(seed: int, tmp_path: Path) -> None:
    queue_model.play_round(f"{SEED}/{seed}", tmp_path)


# --- findings that the fuzzer must report


@pytest.mark.long
def test_the_fuzzer_finds_a_counter_that_a_hit_writes_and_deletes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(rules, "TIME_MS_MAX", rules.NEVER_MS)  # removes the range check
    with pytest.raises(Finding, match="a key changed twice in one revision"):  # noqa: PT012
        for seed in range(50):
            (tmp_path / str(seed)).mkdir()
            forged_keys.play_round(f"1/{seed}", tmp_path / str(seed))


def test_the_fuzzer_reports_an_undocumented_error() -> None:
    with pytest.raises(Broken, match="raised KeyError"):
        check(broken(lambda parts: {}[parts]), (b"x",))
    assert not check(broken(lambda parts: int("x")), (b"x",))


def test_the_fuzzer_reports_a_value_that_changes_when_encoded_and_decoded_again() -> None:
    with pytest.raises(Broken, match="came back as"):
        check(broken(lambda parts: parts[0], encode=lambda value: (value + b"!",)), (b"x",))
    with pytest.raises(Broken, match="came back as"):
        check(broken(lambda parts: parts[0], encode=lambda value: (value[:1],)), (b"xy",))
    with pytest.raises(Broken, match="accepted"):
        check(broken(lambda parts: parts[0], encode=lambda value: value.wrong), (b"x",))


WASTEFUL_DECODER = """
import itertools, time, types
from integration.fuzzing import decoding, targets, worker
kept = []
def decode(parts):
    {}
# Each turn takes one second by this clock, so that the number of inputs is fixed.
worker.time = types.SimpleNamespace(
    monotonic=itertools.count().__next__, thread_time=time.thread_time
)
target = targets.Target("a decoder", ((b"x",),), decode, ())
began = time.thread_time()
worker.run([target], 4, 1, bytearray(decoding.STATE.size))
"""


@pytest.mark.parametrize(
    ("waste", "finding"),
    [
        ("while time.thread_time() < began + 1.2: pass", r"took [\d.]+ s"),
        ("b'x' * (128 << 20)", r"took \d+ MiB of memory"),
        ("kept.append(b'x' * (1 << 20))", r"grew by \d+ MiB"),
    ],
    ids=["time", "memory", "leak"],
)
def test_the_fuzzer_reports_a_decoder_that_exceeds_a_limit(waste: str, finding: str) -> None:
    """Uses a new process, because the peak memory of pytest would hide the decoder's."""
    command = [sys.executable, "-c", WASTEFUL_DECODER.format(waste)]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert re.search(f"Broken: .*{finding}", done.stderr), done.stderr


@pytest.fixture
def as_worker(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Callable[[str], None]:
    """Runs one of these programs in place of the worker. The index of the target is 0 and the
    number of the input is 7.
    """

    def run(text: str) -> None:
        worker = tmp_path / "worker.py"
        worker.write_text(
            "import mmap, os, signal, struct, sys, time\n"
            "state = mmap.mmap(int(sys.argv[4]), 32)\n"
            "state[:] = struct.pack('<QQQQ', 0, 7, 40, 3)\n" + text
        )
        monkeypatch.setattr(decoding, "WORKER", [sys.executable, str(worker)])
        decoding.run({"client frame": TARGETS["client frame"]}, 5.0, 1, tmp_path / "found")

    return run


def test_the_fuzzer_reports_a_crash_with_its_input(as_worker: Callable[[str], None]) -> None:
    with pytest.raises(Finding, match=f"ended with -{int(signal.SIGSEGV)}") as caught:
        as_worker("os.kill(os.getpid(), signal.SIGSEGV)")
    assert caught.value.path is not None
    found = decoding.read_input(caught.value.path)
    assert found == ("client frame", input_of(TARGETS["client frame"], 1, 7))


def test_the_fuzzer_reports_a_hang_with_its_input(
    as_worker: Callable[[str], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(decoding, "HANG_S", 0.5)
    with pytest.raises(Finding, match="no end") as caught:
        as_worker("time.sleep(600)")
    assert caught.value.path is not None


def test_a_fuzzer_run_without_findings_prints_its_seed_and_ends(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert session.fuzz(0.5, 1, "header", tmp_path) == session.NOTHING_FOUND
    message = capsys.readouterr().out
    assert "nothing found" in message
    assert "seed 1" in message


def test_a_saved_fuzzer_input_can_be_replayed(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path = decoding.write_input(tmp_path, TARGETS["identity"], 1, 0)
    assert session.replay(path) == session.NOTHING_FOUND
    assert "identity: accepted" in capsys.readouterr().out
    assert session.replay(tmp_path / "absent") == session.WRONG_ARGUMENTS
    path.write_bytes(b"nonsense")
    assert session.replay(path) == session.WRONG_ARGUMENTS
    assert session.fuzz(1, 1, "no such decoder", tmp_path) == session.WRONG_ARGUMENTS
