"""A Python program that uses one client library, in a process of its own.

The benchmark sends the name of a method as a line of JSON. The program calls the method and replies
with the result and with the times of the call. All processes share the monotonic clock.
"""

import asyncio
import json
import os
import select
import subprocess
import sys
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple, Self

from benchmark.programs import libraries
from benchmark.programs.libraries import ATTEMPT_S, TASKS, Library

REPLY_S = 120.0
AGAIN_S = 0.005  # after a failed attempt


class Reply(NamedTuple):
    started_at: float
    ended_at: float
    result: Any


class Program:
    """The benchmark's side of a program. The process starts with the first call, and again after
    `kill`."""

    def __init__(self, library: type[Library], addresses: Sequence[str]) -> None:
        self._library = library
        self._addresses = addresses
        self._process: subprocess.Popen[str] | None = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    def call(self, method: str, *arguments: object) -> Reply:
        self.send(method, *arguments)
        return self.receive()

    def send(self, method: str, *arguments: object) -> None:
        """Begins a call of a method of `Calls` or of the library. `receive` waits for its end."""
        if self._process is None:
            self._process = subprocess.Popen(
                [sys.executable, "-m", __name__, self._library.__name__],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                text=True,
                cwd=Path(__file__).parents[2],
            )
            self.call("open", self._addresses)
        print(json.dumps([method, arguments]), file=self._process.stdin, flush=True)

    def receive(self) -> Reply:
        """Raises NotImplementedError if the library does not support the call."""
        output = self._process.stdout
        line = output.readline() if select.select([output], [], [], REPLY_S)[0] else ""
        if not line:
            raise RuntimeError(f"the program with {self._library.__name__} has ended or hangs")
        reply = json.loads(line)
        if reply is None:
            raise NotImplementedError
        return Reply(*reply)

    def kill(self) -> None:
        if self._process is not None:
            self._process.kill()
            self._process.communicate()
            self._process = None


class Calls:
    """The calls that consist of many requests."""

    def __init__(self, library: Library) -> None:
        self._library = library
        self._load: list[asyncio.Task[None]] = []

    async def rate(self, methods: Sequence[str], tasks: int, seconds: float) -> float:
        """Calls the methods in turn, in each task. Returns the repetitions per second."""
        steps = [getattr(self._library, method) for method in methods]
        started_at = time.monotonic()

        async def repeat() -> int:
            count = 0
            while time.monotonic() - started_at < seconds:
                for step in steps:
                    await step()
                count += 1
            return count

        counts = await asyncio.gather(*(repeat() for _ in range(tasks)))
        return sum(counts) / (time.monotonic() - started_at)

    async def put_until_acknowledged(self, attempt_s: float | None = ATTEMPT_S) -> None:
        """Returns when the first attempt succeeds. An attempt that takes longer than `attempt_s`
        stays open beside the next."""
        attempts: set[asyncio.Task[None]] = set()
        try:
            while True:
                attempts.add(asyncio.create_task(self._library.attempt()))
                done, attempts = await asyncio.wait(
                    attempts, timeout=attempt_s, return_when=asyncio.FIRST_COMPLETED
                )
                if None in [attempt.exception() for attempt in done]:
                    break
                if done:
                    await asyncio.sleep(AGAIN_S)
        finally:
            for attempt in attempts:
                attempt.cancel()

    async def put_within(self, seconds: float, overlaps: bool) -> bool:
        """Returns whether a put was acknowledged in time. Needs a library for asyncio."""
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self.put_until_acknowledged(ATTEMPT_S if overlaps else None)
                return True
        return False

    async def start_load(self, per_second: float) -> None:
        """Puts at this rate until `stop_load`. A late task does not make up for lost time."""
        interval_s = TASKS / per_second

        async def put_at_intervals(offset_s: float) -> None:
            while True:
                await asyncio.sleep(interval_s - (time.monotonic() - offset_s) % interval_s)
                with suppress(Exception):  # the leader fails during the load
                    await self._library.put()

        self._load = [asyncio.create_task(put_at_intervals(n / per_second)) for n in range(TASKS)]

    async def stop_load(self) -> None:
        for task in self._load:
            task.cancel()
        await asyncio.gather(*self._load, return_exceptions=True)


async def serve(library: Library) -> None:
    calls = Calls(library)
    while line := await asyncio.to_thread(sys.stdin.readline):
        name, arguments = json.loads(line)
        method = getattr(calls, name, None) or getattr(library, name)
        started_at = time.monotonic()
        try:
            result = await method(*arguments)
            reply = Reply(started_at, time.monotonic(), result)
        except NotImplementedError:
            reply = None
        print(json.dumps(reply), flush=True)


if __name__ == "__main__":
    os.setpgrp()  # Ctrl-C reaches only the benchmark, which ends its programs
    asyncio.run(serve(getattr(libraries, sys.argv[1])()))
