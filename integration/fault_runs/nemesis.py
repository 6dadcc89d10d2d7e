"""Applies the faults of a schedule to real processes and heals them again. Runs in one thread.

Any misbehaviour that no fault explains is a finding. Examples are a node that exits or does not
start, and a cluster that does not recover after everything was healed.
"""

import os
import signal
import threading
import time
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path

from integration.fault_runs.damage import Damage
from integration.fault_runs.gray import GrayFault
from integration.fault_runs.machines import Machines, NodeFailed, heal_all
from integration.fault_runs.schedule import Fault, Storm, cut_pairs
from integration.support.hardware.slow_syncs import NotSlowed
from metastore import Client, MetastoreError
from metastore.cli.local.status import agreed_leader, ask_all
from metastore.testing.waiting import eventually

DISK_FULL = 8  # exit code of a node
POLL_INTERVAL_S = 0.05
RECOVERY_S = 60.0
ASK_S = 0.3
FREE_BYTES_MAX = 30_000  # left on a disk that counts as full
# A node can exit this long after a failed write, because another fault can pause it meanwhile.
LATE_EXIT_S = 30.0

type Undo = Callable[[], object]


def _nothing() -> None:
    """Used for faults that need no healing."""


class Nemesis:
    """Applies faults to nodes and clients.

    `client_pids` are the ids of the client processes. Other threads may read `counts` and
    `problems`.
    """

    def __init__(
        self,
        machines: Machines,
        client: Client,
        client_pids: Sequence[int],
        stopping: threading.Event,
        on_replaced: Callable[[int], None],
    ) -> None:
        self._machines = machines
        self._client = client
        self._client_pids = client_pids
        self._stopping = stopping
        self._on_replaced = on_replaced
        self._ballast: Path | None = None
        self._freed_at: dict[int, float] = {}  # by pid: when the full disk of a process was freed
        self.counts: Counter[str] = Counter()
        self.skipped: Counter[str] = Counter()
        self.problems: list[str] = []
        self.story: list[tuple[float, str]] = []  # time.monotonic() and the action
        self._handlers: dict[str, Callable[[Fault], Undo]] = {
            "kill": self._kill,
            "pause": self._pause,
            "partition": self._cut,
            "lost replies": self._lose_replies,
            "clients cut off": self._cut_clients,
            "clock jump": self._jump,
            "full disk": self._fill,
            "client pause": self._pause_client,
            "transfer": self._transfer,
            "rolling restart": self._restart_all,
            "damaged log": self._damage,
            "slow syncs": self._degrade,
            "lost large packets": self._degrade,
        }

    def weather(self, storm: Storm) -> None:
        """Runs one storm from its first fault to the end of its calm period."""
        started = time.monotonic()
        pending: list[tuple[float, Fault | Undo]] = [
            (started + fault.delay_s, fault) for fault in storm.faults
        ]
        while pending and not self._stopping.is_set():
            pending.sort(key=lambda one: one[0])
            if time.monotonic() < pending[0][0]:
                self._look()
                time.sleep(POLL_INTERVAL_S)
                continue
            _, act = pending.pop(0)
            if isinstance(act, Fault):
                pending.append((time.monotonic() + act.seconds, self._begin(act)))
            else:
                act()
        self.heal()
        if storm.waits and not self._stopping.is_set():
            self.wait_until_working()
        self._stopping.wait(storm.calm_s)
        self._look()

    def heal(self) -> None:
        """Resumes all processes, heals all links, frees disk space and starts missing nodes. Clocks
        keep their offsets.
        """
        for pid in (*self._client_pids, *self._machines.pids.values()):
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGCONT)
        self._machines.heal_links()
        self._make_room()
        self._look()
        self._start_missing()

    def wait_until_working(self) -> None:
        """Waits until all nodes follow one leader and a write succeeds. Reports a problem if this
        takes too long.
        """
        try:
            eventually("all nodes follow one leader", self._all_agree, RECOVERY_S)
            eventually("a write succeeds after all was healed", self._writes, RECOVERY_S)
        except (AssertionError, TimeoutError) as error:
            self.problems.append(f"the cluster did not come back: {error}")

    def _all_agree(self) -> bool:
        self._look()
        self._start_missing()  # a node may stop only now because its disk was full
        places = [self._machines.address(one, "status") for one in self._machines.node_ids]
        answers = ask_all(places, timeout_s=ASK_S)
        return bool(agreed_leader(answers))

    def _writes(self) -> bool:
        with suppress(MetastoreError):
            self._client.put("nemesis", "working", timeout_s=5)
            return True
        return False

    def _begin(self, fault: Fault) -> Undo:
        if fault.kind in self._machines.why_not:
            self.skipped[fault.kind] += 1
            return _nothing
        self._look()
        return self._handlers[fault.kind](fault)

    def _look(self) -> None:
        """Collects nodes that have exited. Reports a problem unless a full disk explains the
        exit."""
        for node_id, pid in list(self._machines.pids.items()):
            if not self._machines.has_ended(node_id):
                continue
            code, words = (
                self._machines.wait_until_gone(node_id),
                self._machines.last_words(node_id),
            )
            if code == DISK_FULL and self._has_met_full_disk(node_id, pid):
                self.counts["nodes that stopped on a full disk"] += 1
            else:
                self.problems.append(f"node {node_id} ended by itself, code {code}: {words}")

    def _has_met_full_disk(self, node_id: int, pid: int) -> bool:
        if self._ballast is not None and node_id == self._machines.small:
            return True
        return pid in self._freed_at and time.monotonic() < self._freed_at[pid] + LATE_EXIT_S

    def _launch_missing(self) -> list[int]:
        """Starts missing nodes without waiting until they are ready. Waiting would delay other
        actions, such as healing a link.
        """
        missing = [one for one in self._machines.node_ids if one not in self._machines.pids]
        for node_id in missing:
            self._machines.launch(node_id)
        return missing

    def _start_missing(self) -> None:
        for node_id in self._launch_missing():
            try:
                self._machines.wait_started(node_id)
            except NodeFailed as error:
                if self._ballast is None or "No space left on device" not in str(error):
                    self.problems.append(str(error))

    def _choose(self, fault: Fault) -> list[int]:
        running = sorted(self._machines.pids)
        if not running:
            return []
        one = running[int(fault.draw * len(running))]
        if fault.target == "all":
            return running
        if fault.target == "majority":
            first = running.index(one)
            majority = len(self._machines.node_ids) // 2 + 1
            return (running[first:] + running[:first])[:majority]
        return [one] if fault.target == "one" else [self._leader_or(one)]

    def _leader_or(self, otherwise: int) -> int:
        """Returns the node that reports itself as leader in the latest term, or `otherwise` if
        there is none.
        """
        places = [self._machines.address(one, "status") for one in sorted(self._machines.pids)]
        answers = ask_all(places, timeout_s=ASK_S)
        leading = [(a["term"], a["node_id"]) for a in answers if a.get("state") == "leader"]
        return int(max(leading)[1]) if leading else otherwise

    def _record(self, what: str) -> None:
        self.story.append((time.monotonic(), what))

    def _kill(self, fault: Fault) -> Undo:
        victims = self._choose(fault)
        self._record(f"kill -9 of {victims}")
        self._machines.kill(*victims)
        self.counts["kills"] += len(victims)
        return self._launch_missing

    def _pause(self, fault: Fault) -> Undo:
        victims = {node_id: self._machines.pids[node_id] for node_id in self._choose(fault)}
        self._record(f"SIGSTOP of {list(victims)} for {fault.seconds:.1f} s")
        self.counts["pauses"] += len(victims)
        return self._stop_processes(list(victims.values()))

    def _pause_client(self, fault: Fault) -> Undo:
        pid = self._client_pids[int(fault.draw * len(self._client_pids))]
        self._record(f"SIGSTOP of a client for {fault.seconds:.1f} s")
        self.counts["pauses of clients"] += 1
        return self._stop_processes([pid])

    def _stop_processes(self, pids: Sequence[int]) -> Undo:
        for pid in pids:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGSTOP)

        def wake() -> None:
            for pid in pids:
                with suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGCONT)

        return wake

    def _cut(self, fault: Fault) -> Undo:
        nodes = self._machines.node_ids
        leader = self._leader_or(nodes[int(fault.draw * len(nodes))])
        pairs = cut_pairs(fault.target, nodes, leader, fault.draw)
        self._record(f"partition ({fault.target}): {sorted(pairs)} for {fault.seconds:.1f} s")
        self.counts["partitions"] += 1
        cut = [self._machines.peer_links[pair] for pair in pairs]
        for link in cut:
            link.cut()
        return lambda: heal_all(cut)

    def _lose_replies(self, fault: Fault) -> Undo:
        return self._on_client_links(fault, "lost replies", lambda link: link.lose_replies())

    def _cut_clients(self, fault: Fault) -> Undo:
        return self._on_client_links(fault, "clients cut off", lambda link: link.cut())

    def _on_client_links(self, fault: Fault, what: str, act: Callable[..., None]) -> Undo:
        chosen = self._choose(fault)
        self._record(f"{what}: at {chosen} for {fault.seconds:.1f} s")
        self.counts[what] += 1
        found = [self._machines.client_links[node_id] for node_id in chosen]
        for link in found:
            act(link)
        return lambda: heal_all(found)

    def _jump(self, fault: Fault) -> Undo:
        chosen = self._choose(fault)
        self._record(f"the wall clocks of {chosen} jump to {fault.jump_s:+d} s")
        self.counts["clock jumps"] += 1
        for node_id in chosen:
            self._machines.set_clock(node_id, fault.jump_s)
        return _nothing

    def _fill(self, fault: Fault) -> Undo:
        disk = self._machines.disk
        if disk is None or self._ballast is not None:
            return _nothing
        self._record(f"the disk of {self._machines.small} is full for {fault.seconds:.1f} s")
        self.counts["full disks"] += 1
        self._ballast = disk.inside / "ballast"
        with suppress(OSError):  # the node has used up the rest itself
            disk.fill(int(fault.draw * FREE_BYTES_MAX))
        return self._make_room

    def _make_room(self) -> None:
        if self._ballast is not None:
            self._ballast.unlink(missing_ok=True)
            self._ballast = None
            if pid := self._machines.pids.get(self._machines.small):
                self._freed_at[pid] = time.monotonic()

    def _transfer(self, fault: Fault) -> Undo:
        self._record("a transfer of the leadership")
        self.counts["transfers"] += 1
        with suppress(MetastoreError):
            self._client.admin.move_leader(timeout_s=3)
        return _nothing

    def _restart_all(self, fault: Fault) -> Undo:
        self._record("all nodes restart in turn")
        self.counts["rolling restarts"] += 1
        for node_id in self._machines.node_ids:
            self.wait_until_working()
            self._machines.signal(signal.SIGTERM, node_id)
            code = self._machines.wait_until_gone(node_id)
            if code != 0:
                self.problems.append(f"node {node_id} was asked to stop, and ended with {code}")
            self._start_missing()
        return _nothing

    def _degrade(self, fault: Fault) -> Undo:
        self.wait_until_working()
        try:
            gray = GrayFault(self._machines, self._client, fault, self._machines.leader())
            self._record(str(gray))
            self.problems += [f"{gray}: {violation}" for violation in gray.inflict_and_judge()]
            self._record(f"healed after {gray.summary()}")
            self.counts[fault.kind] += 1
        except (NotSlowed, TimeoutError) as error:
            self.problems.append(f"{fault.kind} could not be injected: {error}")
        return _nothing

    def _damage(self, fault: Fault) -> Undo:
        self.wait_until_working()
        damage = Damage(self._machines, self._client, fault.draw, self._on_replaced)
        self._record(f"the log of node {damage.victim} is damaged")
        try:
            self.counts[damage.inflict_and_mend()] += 1
        except (AssertionError, TimeoutError, NodeFailed, MetastoreError) as error:
            self.problems.append(f"damage of node {damage.victim}: {error!r}")
        return _nothing
