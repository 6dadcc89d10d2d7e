"""Sends hostile traffic to one node from a separate process, and starts, monitors and stops that
process.

A separate process is necessary because libzmq sometimes aborts it (libzmq#3442). An assertion in
libzmq fails if a socket is closed while the node closes the connection in the middle of a
multi-frame message. The process is then restarted with the next seed.
"""

import dataclasses
import json
import mmap
import os
import random
import signal
import struct
import subprocess
import sys
import tempfile
import time
from collections.abc import Mapping

import zmq

from integration import module_command
from integration.fuzzing.decoding import Finding
from integration.fuzzing.hostility import Context, Hostility
from metastore.transport.encryption.curve_keys import CurveClient, Keys
from metastore.transport.peers.peer_header import BootstrapId, Header

_ACTS = struct.Struct("<Q")
_PAUSE_S = 0.002  # between two acts, so that the attack does not overload the machine
_ABORTS_MAX = 100


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """The arguments of Hostility."""

    addresses: Mapping[str, str]
    cluster_id: int
    member: Header | None = None
    curve: CurveClient | None = None


class Attack:
    """An attack that runs from the constructor until `close`."""

    def __init__(self, plan: Plan, seed: str) -> None:
        self._plan = plan
        self._seed = seed
        with tempfile.TemporaryFile() as file:
            self._descriptor = os.dup(file.fileno())
        os.ftruncate(self._descriptor, _ACTS.size)
        self._state = mmap.mmap(self._descriptor, _ACTS.size)
        self.aborts = 0
        self._child = self._start()

    @property
    def acts(self) -> int:
        return int(_ACTS.unpack(self._state[: _ACTS.size])[0])

    def check(self) -> None:
        """Restarts the process if libzmq has aborted it. Raises Finding if the process exited for
        another reason.
        """
        code = self._child.poll()
        if code is None:
            return
        if code != -signal.SIGABRT or self.aborts >= _ABORTS_MAX:
            raise Finding(f"the attacker itself ended with {code} after {self.acts} acts")
        self.aborts += 1
        self._child = self._start()

    def close(self) -> None:
        """Kills the process, which also closes its connections. Safe to call twice."""
        self._child.kill()
        self._child.wait()
        if self._descriptor >= 0:
            os.close(self._descriptor)
            self._descriptor = -1

    def _start(self) -> subprocess.Popen[bytes]:
        descriptor = self._descriptor
        command = [*module_command("integration.fuzzing.attacking"), str(descriptor)]
        child = subprocess.Popen(
            command,
            stdin=subprocess.PIPE,
            stderr=subprocess.DEVNULL if self.aborts else None,  # libzmq repeats the same message
            pass_fds=(descriptor,),
            start_new_session=True,
        )
        message = (dataclasses.asdict(self._plan), f"{self._seed}/{self.aborts}")
        child.stdin.write(json.dumps(message).encode())  # type: ignore[union-attr]
        child.stdin.close()  # type: ignore[union-attr]
        return child


def main() -> int:
    plan, seed = json.load(sys.stdin)
    member, curve = plan["member"], plan["curve"]
    if member is not None:
        *fields, bootstrap = member
        member = Header(*fields, BootstrapId(*bootstrap))
    context: Context = zmq.Context()
    hostility = Hostility(
        context,
        plan["addresses"],
        random.Random(seed),
        cluster_id=plan["cluster_id"],
        member=member,
        curve=None if curve is None else CurveClient(Keys(*curve[0]), curve[1]),
    )
    parent = os.getppid()
    with mmap.mmap(int(sys.argv[1]), _ACTS.size) as state:
        while os.getppid() == parent:
            hostility.act()
            state[:] = _ACTS.pack(_ACTS.unpack(state[: _ACTS.size])[0] + 1)
            time.sleep(_PAUSE_S)
    return 0


if __name__ == "__main__":
    sys.exit(main())
