"""Flips a bit in the log of a stopped node. The node must refuse to start and report the damage.
Then the node is replaced as described in docs/operations/runbooks/replace-a-node.md.
"""

import shutil
from collections.abc import Callable

from integration.fault_runs.machines import Machines, NodeFailed
from integration.support.hardware.lost_power import log_files
from metastore import Client
from metastore.testing.waiting import eventually

STORAGE, IDENTITY = 3, 6  # exit codes
BYTES_MIN = 8 * 1024  # minimum log size, so that records follow the damaged byte
WAIT_S = 60.0


class Damage:
    """Damages one node while all other nodes are healthy."""

    def __init__(
        self,
        machines: Machines,
        client: Client,
        draw: float,
        on_replaced: Callable[[int], None],
    ) -> None:
        self._machines = machines
        self._client = client
        self._draw = draw
        self._on_replaced = on_replaced  # called when the node gets a new directory
        nodes = machines.node_ids
        self.victim = nodes[int(draw * len(nodes))]

    def inflict_and_mend(self) -> str:
        """Damages the log and replaces the node. Returns a name under which the result is counted.

        Raises AssertionError, TimeoutError, NodeFailed or a client error if a node or the cluster
        misbehaves.
        """
        machines, victim = self._machines, self.victim
        lost_directory = self._wait_until_it_votes(0)
        machines.kill(victim)
        place = self._flip()
        if not place:
            machines.start(victim)
            return "logs too short to damage"
        self._refuses_to_start()
        self._wipe()
        machines.start(victim)
        self._wait_until_it_votes(lost_directory)
        return "damaged logs"

    def _wipe(self) -> None:
        self._machines.wipe(self.victim)
        self._on_replaced(self.victim)

    def _flip(self) -> str:
        """Flips one bit. Returns the file name and the position, or "" if the log is too short to
        be sure that records follow.
        """
        found = log_files(self._machines.data_files(self.victim), self._machines.engine)
        files = [path for path in found if path.stat().st_size >= BYTES_MIN]
        if not files:
            return ""
        path = files[-1]
        shutil.copy(path, self._machines.folder / f"before-damage-{self.victim}-{path.name}")
        data = bytearray(path.read_bytes())
        # Damage in the preallocated zeros at the end would have no effect.
        used = len(data.rstrip(b"\0"))
        if used < BYTES_MIN:
            return ""
        at = int(used * (0.1 + 0.4 * self._draw))
        data[at] ^= 1 << (at % 8)
        path.write_bytes(data)
        return f"{path.name}, byte {at}"

    def _refuses_to_start(self) -> None:
        found, message = self._machines.refusal(self.victim)
        if found != STORAGE:
            raise NodeFailed(f"node {self.victim}: code {found}, not {STORAGE}: {message}")

    def _wait_until_it_votes(self, lost_directory: int) -> int:
        """Waits until the node votes with another directory, and returns that directory."""

        def directory() -> int | None:
            members = {one.node_id: one for one in self._client.admin.members(timeout_s=WAIT_S)}
            own = members[self.victim]
            is_back = own.state == "member" and own.directory_id != lost_directory
            return own.directory_id if is_back else None

        return eventually(f"node {self.victim} votes", directory, WAIT_S)
