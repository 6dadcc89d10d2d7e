"""Reads the arguments of a client program, and records the program's results for the test.

The results are printed as a JSON list of steps, which the test compares. Each program runs in a
separate process with one client library. This module imports nothing from the project.
"""

import json
import sys
from typing import Any


class Recorder:
    """The program's arguments and recorded steps. Usage: program endpoint,... [user password]."""

    def __init__(self) -> None:
        self.endpoints = sys.argv[1].split(",")
        self.user, self.password = sys.argv[2:4] or (None, None)
        self.steps: list[tuple[str, Any]] = []

    @property
    def host_ports(self) -> list[tuple[str, int]]:
        pairs = [url.removeprefix("http://").rsplit(":", 1) for url in self.endpoints]
        return [(host, int(port)) for host, port in pairs]

    def record(self, step: str, seen: Any = None) -> None:
        self.steps.append((step, seen))

    def end(self) -> None:
        json.dump(self.steps, sys.stdout, default=bytes.decode)
