"""Sends hostile traffic to nodes while a well-behaved client uses them, and checks the nodes.

The nodes must keep running in the same term and must not need more memory or descriptors than
before. A message must still wake the client's wait. This module starts no nodes. scripts/fuzz and
integration/security/test_fuzz.py provide them.
"""

import time
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

import msgpack
import psutil
import zmq

from integration.fuzzing.attacking import Attack, Plan
from integration.fuzzing.decoding import Finding
from integration.fuzzing.hostility import GOOD_QUEUE, Context, set_curve
from metastore.base.decoding import unpack
from metastore.transport.encryption.curve_keys import CurveClient
from metastore.transport.peers.peer_header import Header
from metastore.transport.protocol import envelope, schema
from metastore.transport.protocol.envelope import ErrorCode
from metastore.transport.protocol.operations import Operation
from metastore.transport.protocol.queue_keys import ready_key
from metastore.transport.protocol.results import Code

WARM_UP = 0.3  # share of the time
GROWTH_MIB_MAX = 64.0  # of a node after its warm-up
DESCRIPTORS_MORE_MAX = 8
CHECK_EVERY_S = 0.05
ANSWER_S_MAX = 20.0
MESSAGE_KEY = GOOD_QUEUE + ready_key(b"%020d" % 1, 0)
STATUS_LAG_S_MAX = 2.0  # a node can reply before it has published its new state
ELECTION_ERRORS = (ErrorCode.NOT_LEADER, ErrorCode.UNAVAILABLE, ErrorCode.OUTCOME_UNKNOWN)
START_S_MAX = 60.0  # until an attacker has done its first harm
# Limits the size of the data and the log, because nodes apply the valid part of the traffic.
NODE_OPTIONS = ("--auto-compact-revisions", "1000", "--snapshot-entries", "5000")


@dataclass(frozen=True, slots=True, kw_only=True)
class Target:
    """A node under attack.

    `client` contains the keys of the well-behaved client, and `stranger` those of the attacker.
    `is_alone` means that the node is the only one of its cluster, so its term must not change.
    """

    name: str
    pid: int
    cluster_id: int
    addresses: Mapping[str, str]
    member: Header | None = None
    client: CurveClient | None = None
    stranger: CurveClient | None = None
    is_alone: bool = True


class _Asking:
    """The well-behaved client of one node. Has sockets for requests, waits and the status."""

    def __init__(self, context: Context, target: Target) -> None:
        self._target = target
        self._context = context
        self._number = 0
        self._client = self._connected(zmq.DEALER, "client")
        self._worker = self._connected(zmq.DEALER, "client")
        self._exchange(envelope.Hello(1, target.cluster_id).encode())
        self._wait_for_leader()
        self._led_term = self.status()["term"]

    def close(self) -> None:
        self._client.close(0)
        self._worker.close(0)

    def check(self) -> None:
        self._check_write()
        self._check_wait()

    def _check_write(self) -> None:
        """Writes a key and reads it in the same request, because other clients write and delete
        keys, too.
        """
        key, value = b"good/%d" % (self._number % 50), b"%d" % self._number
        answer = self._perform(schema.put(key, value), schema.range_(key))
        if isinstance(answer, envelope.Error) and self._is_caused_by_election(answer):
            return
        if not isinstance(answer, envelope.Results):
            raise Finding(f"{self._target.name}: a good request was answered with {answer!r}")
        put, found = unpack(answer.results)
        if (put[0], found[0]) != (Code.OK, Code.OK) or found[2][0][1] != value:
            raise Finding(f"{self._target.name}: wrote {value!r} and read {found!r}")

    def _check_wait(self) -> None:
        """Waits for a message behind the waits of the attacker, who never claims it."""
        wait = envelope.WaitRequest(self._number, (envelope.WaitedQueue(GOOD_QUEUE, None),), 0, 0)
        self._worker.send(wait.encode())
        deadline = time.monotonic() + ANSWER_S_MAX
        # The write is repeated, because a mutated request can delete any key.
        while isinstance(self._perform(schema.put(MESSAGE_KEY, b"0")), envelope.Results):
            if self._has_ended(wait):
                break
            if time.monotonic() > deadline:
                raise Finding(f"{self._target.name}: a message did not wake a waiting worker")
        self._worker.send(envelope.Cancel(wait.request_id).encode())
        self._perform(schema.delete_range(MESSAGE_KEY))

    def _has_ended(self, wait: envelope.WaitRequest) -> bool:
        """Returns whether the wait was woken, or canceled by a compaction or an election."""
        while self._worker.poll(int(CHECK_EVERY_S * 1000)):
            frame = envelope.decode_node_frame(self._worker.recv())
            if frame.request_id != wait.request_id:
                continue
            if isinstance(frame, envelope.Woken):
                return True
            if isinstance(frame, envelope.Canceled):
                return frame.compact_revision > 0 or not self._target.is_alone
        return False

    def _perform(self, *operations: Operation) -> Any:
        self._number += 1
        request = schema.encode_request(operations)
        frame = envelope.Request(self._number + 1, envelope.ReadLevel.LINEARIZABLE, request)
        return self._exchange(frame.encode())

    def _is_caused_by_election(self, error: envelope.Error) -> bool:
        """Returns whether the node has lost its leadership, as it can on a busy machine."""
        if self._target.is_alone or error.code not in ELECTION_ERRORS:
            return False
        deadline = time.monotonic() + STATUS_LAG_S_MAX
        while time.monotonic() < deadline:
            status = self.status()
            if status["state"] != "leader":
                return True
            if status["term"] != self._led_term:
                self._led_term = status["term"]
                return True
            time.sleep(CHECK_EVERY_S)
        return False

    def _wait_for_leader(self) -> None:
        frame = envelope.Request(
            1, envelope.ReadLevel.LINEARIZABLE, schema.encode_request((schema.range_(b"a"),))
        ).encode()
        deadline = time.monotonic() + ANSWER_S_MAX
        while not isinstance(answer := self._exchange(frame), envelope.Results):
            if time.monotonic() > deadline:
                raise Finding(f"{self._target.name} did not start: {answer!r}")
            time.sleep(0.1)

    def status(self) -> dict[str, Any]:
        request = self._connected(zmq.REQ, "status")
        try:
            request.send(msgpack.packb({"method": "status"}))
            return dict(msgpack.unpackb(self._answer(request), strict_map_key=False))
        finally:
            request.close(0)

    def _connected(self, kind: int, name: str) -> zmq.Socket[bytes]:
        made = self._context.socket(kind)
        made.linger = 0
        if self._target.client is not None:
            set_curve(made, self._target.client)
        made.connect(self._target.addresses[name])
        return made

    def _exchange(self, frame: bytes) -> Any:
        self._client.send(frame)
        return envelope.decode_node_frame(self._answer(self._client))

    def _answer(self, asked: zmq.Socket[bytes]) -> bytes:
        if not asked.poll(int(ANSWER_S_MAX * 1000)):
            is_there = "lives" if is_alive(self._target.pid) else "is gone"
            raise Finding(f"{self._target.name}: no answer in {ANSWER_S_MAX:.0f} s; it {is_there}")
        return asked.recv()


class _Besieged:
    """One node, its attacker, and its state before the attack."""

    def __init__(self, context: Context, target: Target, seed: int) -> None:
        self._target = target
        self._asking = _Asking(context, target)
        self._asking.check()
        self._before = self._asking.status()
        self._descriptors = descriptors(target.pid)
        self._memory_mib: float | None = None
        plan = Plan(
            addresses=target.addresses,
            cluster_id=target.cluster_id,
            member=target.member,
            curve=target.stranger,
        )
        self.attack = Attack(plan, f"{seed}/{target.name}")

    def go_on(self) -> None:
        self.attack.check()
        if not is_alive(self._target.pid):
            raise Finding(f"{self._target.name} is gone")
        self._asking.check()

    def wait_for_attack(self) -> None:
        """Waits until the node has refused something. On a busy machine, the attacker's process can
        take longer to start than a short siege lasts.
        """
        deadline = time.monotonic() + START_S_MAX
        while refused(self._asking.status()) <= refused(self._before):
            self.go_on()
            if time.monotonic() > deadline:
                name, acts = self._target.name, self.attack.acts
                raise Finding(f"{name} counted nothing of {acts} hostile acts")
            time.sleep(CHECK_EVERY_S)

    def has_warmed_up(self) -> None:
        self._memory_mib = memory_mib(self._target.pid)

    def check_end(self) -> None:
        name, pid, before = self._target.name, self._target.pid, self._before
        self.attack.close()
        self._asking.check()
        status = self._asking.status()
        if self._target.is_alone and status["term"] != before["term"]:
            raise Finding(f"{name}: term {before['term']} became {status['term']}")
        if self._memory_mib is not None:
            grown = memory_mib(pid) - self._memory_mib
            if grown > GROWTH_MIB_MAX:
                raise Finding(f"{name} grew by {grown:.0f} MiB after its warm-up")
        self._check_descriptors()

    def _check_descriptors(self) -> None:
        deadline = time.monotonic() + ANSWER_S_MAX
        while (now := descriptors(self._target.pid)) > self._descriptors + DESCRIPTORS_MORE_MAX:
            if time.monotonic() > deadline:
                before, kinds = self._descriptors, descriptor_kinds(self._target.pid)
                raise Finding(f"{self._target.name}: {before} descriptors became {now}: {kinds}")
            time.sleep(0.1)

    def close(self) -> None:
        self.attack.close()
        self._asking.close()


def besiege(
    targets: Sequence[Target],
    seconds: float,
    seed: int,
    reported: Callable[[int], None] = lambda acts: None,
) -> int:
    """Attacks the nodes for `seconds`. Returns the number of hostile acts. Raises Finding if a node
    misbehaves.
    """
    context: Context = zmq.Context()
    besieged: list[_Besieged] = []
    try:
        besieged.extend(_Besieged(context, target, seed) for target in targets)
        for one in besieged:
            one.wait_for_attack()
        started, is_warm = time.monotonic(), False
        while (passed := time.monotonic() - started) < seconds:
            for one in besieged:
                one.go_on()
            time.sleep(CHECK_EVERY_S)
            if not is_warm and passed > WARM_UP * seconds:
                is_warm = True
                for one in besieged:
                    one.has_warmed_up()
            reported(sum(one.attack.acts for one in besieged))
        for one in besieged:
            one.check_end()
        return sum(one.attack.acts for one in besieged)
    finally:
        for one in besieged:
            one.close()
        context.destroy(0)


def refused(status: Mapping[str, Any]) -> int:
    """Returns the number of frames that the node counted as malformed, refused, dropped or
    unknown."""
    words = ("malformed", "refused", "dropped", "unknown")
    counters: Mapping[str, int] = status["counters"]
    return sum(count for name, count in counters.items() if any(word in name for word in words))


def is_alive(pid: int) -> bool:
    with suppress(psutil.NoSuchProcess):
        return psutil.Process(pid).status() not in (psutil.STATUS_ZOMBIE, psutil.STATUS_DEAD)
    return False


def memory_mib(pid: int) -> float:
    return psutil.Process(pid).memory_info().rss / (1 << 20)


def descriptor_kinds(pid: int) -> dict[str, int]:
    """Returns the number of open descriptors by file, and of connections by state."""
    process = psutil.Process(pid)
    states = [connection.status for connection in process.net_connections()]
    return dict(Counter([*states, *(file.path for file in process.open_files())]))


def descriptors(pid: int) -> int:
    return psutil.Process(pid).num_fds()
