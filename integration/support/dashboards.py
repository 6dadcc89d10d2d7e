"""Runs `metastore dashboard`, so that a test can compare it with the page of a gateway."""

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import NamedTuple

SERVERS = ("gateway", "command")
STOP_S = 20


class Command(NamedTuple):
    url: str  # without a path
    secret: str


@contextmanager
def running_dashboard(token: str, *options: str) -> Iterator[Command]:
    """`token` is a URL such as `metastore token create` prints, or "" beside `--dir`."""
    command = [sys.executable, "-m", "metastore", *options, "dashboard"]
    environment = os.environ | {"METASTORE_URL": token}
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, env=environment) as process:
        try:
            assert process.stdout is not None
            url, _, secret = process.stdout.readline().strip().partition("/dashboard/#")
            assert secret, "the command has printed no URL"
            yield Command(url, secret)
        finally:
            process.terminate()
            process.wait(STOP_S)
