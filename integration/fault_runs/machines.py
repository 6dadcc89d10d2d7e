"""The node processes of a run with their disks, clocks and links, without pytest.

This module implements the faults, and nemesis.py decides when they happen. Only one thread may use
a `Machines` object. The exception is the monitor, which reads process ids and logs.
"""

import os
import shutil
import sys
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path

from integration.support.hardware.small_disks import DiskRefused, SmallDisk
from integration.support.node_processes import NodeProcesses
from metastore.testing.node_process import NodeFailed
from metastore.testing.ports import LOOPBACK
from metastore.testing.proxies import Proxy
from metastore.testing.waiting import eventually
from metastore.transport.addresses import parse_node_address

__all__ = ["Machines", "NodeFailed", "heal_all"]

WRAPPER = Path(__file__).with_name("wall_clock_node.py")
FAKETIME = (
    "/usr/lib/x86_64-linux-gnu/faketime",
    "/usr/lib/aarch64-linux-gnu/faketime",
    "/usr/lib64/faketime",
    "/usr/lib/faketime",
    "/usr/local/lib/faketime",
)
SHARED_MEMORY = Path("/dev/shm")
DISK_BYTES = 192 << 20
START_S = 60.0
OPTIONS = (
    *("--snapshot-entries", "1000", "--snapshot-trailing-entries", "200"),
    *("--auto-compact-revisions", "10000"),
)


class Machines(NodeProcesses):
    """The nodes of a run.

    `small` is the node with its own small disk, which can be filled. `why_not` maps faults that are
    not possible on this machine to the reason.
    """

    def __init__(self, folder: Path, count: int, engine: str) -> None:
        super().__init__(folder, count, OPTIONS, engine)
        self.peer_links: dict[tuple[int, int], Proxy] = {}
        self.client_links: dict[int, Proxy] = {}
        self.snapshot_links: dict[int, Proxy] = {}  # by receiver
        self.disk: SmallDisk | None = None
        self.small = count
        self.why_not: dict[str, str] = {}
        self.started_count = 0
        self._clock_library = _find_clock()
        if self._clock_library is None:
            self.why_not["clock jump"] = "libfaketime is not installed"
        self._mount_disk()

    def _mount_disk(self) -> None:
        place = self.folder / "small-disk"
        try:
            if os.geteuid() != 0:
                raise DiskRefused("it needs root")
            self.disk = SmallDisk(place, DISK_BYTES)
        except DiskRefused as reason:
            self.why_not["full disk"] = f"no small disk can be mounted: {reason}"
            return
        self.around[self.small] = self.disk.enter
        self.data_dirs[self.small] = place / "data"

    def data_files(self, node_id: int) -> Path:
        """Returns the path of a node's data directory as seen from this process."""
        if self.disk is not None and node_id == self.small:
            return self.disk.inside / "data"
        return self.data_dir(node_id)

    def connect(self) -> None:
        """Creates links for all connections between nodes and from clients to nodes."""
        for near in self.node_ids:
            for far in self.others(near):
                link = self.peer_links[near, far] = Proxy(self.ports[far]["peer"])
                self.peer_port_seen_by[near, far] = link.port
            link = self.client_links[near] = Proxy(self.ports[near]["client"])
            self.client_port_shown[near] = link.port
            self.snapshot_links[near] = Proxy(self.ports[near]["snapshot"])

    def shown(self, node_id: int) -> str:
        address = parse_node_address(super().shown(node_id))
        port = self.snapshot_links[node_id].port
        return str(address._replace(snapshot=f"tcp://{LOOPBACK}:{port}"))

    def links_of(self, node_id: int) -> list[Proxy]:
        """Returns the links between a node and its peers, and the link for snapshots to it."""
        links = [link for pair, link in self.peer_links.items() if node_id in pair]
        return [*links, self.snapshot_links[node_id]]

    def _all_links(self) -> list[Proxy]:
        kinds = (self.peer_links, self.client_links, self.snapshot_links)
        return [link for links in kinds for link in links.values()]

    def heal_links(self) -> None:
        heal_all(self._all_links())

    def clock_file(self, node_id: int) -> Path:
        return self.folder / f"node-{node_id}.clock"

    def set_clock(self, node_id: int, off_s: int) -> None:
        """Sets the node's clock to `off_s` seconds from the real time. The change takes effect
        within a second.
        """
        aside = self.clock_file(node_id).with_suffix(".new")
        aside.write_text(f"{off_s:+d}\n")
        aside.rename(self.clock_file(node_id))

    def program(self, node_id: int) -> Sequence[str]:
        if self._clock_library is None:
            return super().program(node_id)
        # `env` follows the command that enters the disk's namespace, so that only the node loads
        # the library.
        return ["env", f"LD_PRELOAD={self._clock_library}", sys.executable, str(WRAPPER)]

    def environment(self, node_id: int) -> Mapping[str, str]:
        own = dict(super().environment(node_id))
        if self._clock_library is not None:
            if not self.clock_file(node_id).exists():
                self.set_clock(node_id, 0)
            own |= {
                "FAKETIME_TIMESTAMP_FILE": str(self.clock_file(node_id)),
                "FAKETIME_CACHE_DURATION": "1",
                "FAKETIME_DONT_FAKE_MONOTONIC": "1",
                # Otherwise libfaketime ends waits between threads at once, and the threads spin.
                "FAKETIME_FORCE_MONOTONIC_FIX": "0",
            }
        return own

    def logs(self, node_id: int, *, of_this_start: bool = False) -> str:
        if node_id not in self.processes:  # it has never started
            return ""
        return super().logs(node_id, of_this_start=of_this_start)

    def launch(self, node_id: int) -> None:
        super().launch(node_id)
        self.started_count += 1

    def last_words(self, node_id: int) -> str:
        lines = self.logs(node_id, of_this_start=True).strip().splitlines()
        return lines[-1] if lines else "and said nothing"

    def refusal(self, node_id: int) -> tuple[int, str]:
        """Starts a node that must refuse to run. Returns its exit code and the last line of its
        log.
        """
        self.launch(node_id)
        eventually(f"node {node_id} refuses to start", lambda: self.has_ended(node_id), START_S)
        return self.wait_until_gone(node_id), self.last_words(node_id)

    def wait_until_gone(self, node_id: int, timeout_s: float = START_S) -> int:
        pid = self.pids[node_id]
        code = super().wait_until_gone(node_id, timeout_s)
        for left in SHARED_MEMORY.glob(f"*faketime_s*_{pid}"):
            left.unlink(missing_ok=True)  # libfaketime removes it only at a regular exit
        return code

    def wipe(self, node_id: int) -> None:
        shutil.rmtree(self.data_files(node_id))

    def close(self) -> None:
        """Kills all processes and closes links and disks. Can be called after any failure."""
        self.end()
        for link in self._all_links():
            link.close()
        if self.disk is not None:
            self.disk.close()


def heal_all(some: Iterable[Proxy]) -> None:
    for link in some:
        link.heal()


def _find_clock() -> Path | None:
    found = [Path(place) / "libfaketimeMT.so.1" for place in FAKETIME]
    return next((path for path in found if path.exists()), None)
