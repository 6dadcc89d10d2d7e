"""The main loop of a node: one thread that reads the sockets and drives the Raft core.

In each turn, the loop waits for a socket, the inbox or the next tick. The loop then takes the input
that has arrived, up to a budget, and proposes all writes as one entry. After that, the loop carries
out the Ready of the core. Each peer usually gets one message, and each client gets one reply
message. At the end of the turn, the loop sends watch events and publishes the status. No other
thread uses the core or changes the store.
"""

import time
from collections.abc import Callable, Sequence
from typing import Any, cast

from metastore.engines.contract import StorageDamaged
from metastore.engines.snapshots.digests import Digest
from metastore.node.codec import MalformedMessage, decode_messages
from metastore.node.consistency.reports import is_report
from metastore.node.exit_codes import ExitCode
from metastore.node.forwarding import frames
from metastore.node.membership import follower_reports
from metastore.node.membership.enrollment import Enrolled
from metastore.node.membership.registration import Asked, PermanentRefusal
from metastore.node.membership.registration_frames import Registered
from metastore.node.raft.messages import HeartbeatReply, InstallSnapshot
from metastore.node.raft.model import RaftError, Role
from metastore.node.requests.backups import Done
from metastore.node.requests.read_requests import Hashed
from metastore.node.runtime.node import Node
from metastore.node.runtime.status import DetailsWanted, StatusPublisher
from metastore.node.runtime.system_environment import ThreadDied
from metastore.node.storage.disk import DiskFailed, Durable
from metastore.node.storage.identity import RemovedByRecovery, RemovedFromCluster
from metastore.node.storage.snapshots import Received, Saved, Sent, Unusable
from metastore.node.ticks import AT_ONCE_MAX
from metastore.transport.client_socket import ClientMessage
from metastore.transport.poller import Poller
from metastore.transport.protocol.envelope import BackupRequest, Fetch, Hello, Request

HANDOVER_S = 1.0  # the longest time that a stopping leader waits for its successor
DISK_CLOSE_S = 0.5
STOPPING = "the node is stopping"


class Shutdown:
    """The stop of one node. `stop_at` is the latest time for the stop, or None before `begin`.

    `begin` may be called more than once. `is_due` must be called after every turn. `close` must be
    called at the end, even after an exception."""

    def __init__(self, node: Node, clock: Callable[[], float], logger: Any) -> None:
        self._node = node
        self._clock = clock
        self._log = logger
        self.stop_at: float | None = None

    def begin(self) -> None:
        if self.stop_at is not None:
            return
        node = self._node
        self.stop_at = self._clock() + HANDOVER_S
        node.requests.is_stopping = True
        self._log.info("node stopping", state=node.core.role.value)
        if node.core.role is Role.LEADER:
            successor = node.members.successor_or_none()
            if successor is not None:
                self._log.info("handing over the leadership", to=successor)
                node.core.transfer_leadership(successor)

    def is_due(self) -> bool:
        if self.stop_at is None:
            return False
        node = self._node
        has_handed_over = node.core.role is not Role.LEADER and not node.core.has_ready()
        no_successor = node.core.role is Role.LEADER and node.members.successor_or_none() is None
        is_finished = has_handed_over or (no_successor and not len(node.writes.pending))
        return is_finished or self._clock() >= self.stop_at

    def close(self) -> None:
        node = self._node
        try:
            node.requests.give_up("the node stopped before the outcome was known")
            node.checker.give_up()
            node.forwarder.give_up("the node stopped before the leader answered")
            node.reads.give_up(STOPPING)
            node.replies.flush(node.reply)
            node.forwarded.flush()
            node.watches.close(STOPPING)
        finally:
            node.close(DISK_CLOSE_S)


PEER_BUDGET = 256  # payloads taken from peers in one turn
CLIENT_BUDGET = 2048  # messages taken from clients in one turn
HEARTBEAT_LATE_TICKS = 0.5  # how long the ticks of a follower wait for a late heartbeat
# An idle leader sleeps for this time after its heartbeats. The replies of all followers then arrive
# before its next turn, which would otherwise be one turn per follower.
HEARTBEAT_REPLIES_S = 0.002
# The longest sleep of an idle node without other members. Waking up costs more than the ticks.
SLEEP_S_MAX = 2.0
NOT_MSGPACK = b"\xc1"  # the first byte of payloads that contain no Raft messages


class Stop:
    """An item in the inbox that makes the loop stop in an orderly way."""


class NodeLoop:
    """The main loop of one node.

    `run` returns when the node has stopped, and `request_stop` requests the stop. The simulator
    calls `begin`, `turn` and `end` instead of `run`.

    A node without data also stops when it has its place in a cluster. `enrolled` then contains this
    place, and the caller must open the node again."""

    def __init__(self, node: Node) -> None:
        self.node = node
        self._log = node.log
        self._clock = node.environment.boottime_clock
        self._status = StatusPublisher(node)
        self._shutdown = Shutdown(node, self._clock, node.log)
        self.is_stopped = False
        self.sleep_s_max = SLEEP_S_MAX
        self.enrolled: Enrolled | None = None
        self._last_led_term = 0
        self._known_leader = (0, 0)  # id and term
        self.has_more = False  # whether the next turn has work even without new input
        self._had_requests = False  # since the last tick
        self._has_sent_only_heartbeats = False
        self._postponed: list[Saved | Received] = []  # reports that wait for a large delete
        self._turn_began = 0.0
        self._last_turn_s = 0.0
        # Whether the inbox and the sockets may have input. `run` sets the values after each poll,
        # because a read without input is expensive.
        self._has_items = self._has_peers = self._has_clients = True

    def request_stop(self) -> None:
        """Requests a stop. Any thread and any signal handler may call this method."""
        self.node.inbox.put(Stop())

    def run(self, on_turn: Callable[[Node], None] = lambda node: None) -> ExitCode:
        """Runs until the node is stopped, then returns ExitCode.OK. Calls `on_turn` after each
        turn.

        If the disk failed or an invariant is broken, closes the node and raises the exception."""
        node = self.node
        self.begin()
        peers, clients, inbox = (
            node.sockets.peers.pollable,
            node.sockets.clients.pollable,
            node.inbox.fileno(),
        )
        monitors: frozenset[int] | None = None
        try:
            while not self.is_stopped:
                if monitors is not node.sockets.peers.monitors:
                    monitors = node.sockets.peers.monitors
                    poller = Poller((peers, clients, inbox, *monitors))
                arrived = poller.wait(0.0 if self.has_more else self.next_turn_s - self._clock())
                if not monitors.isdisjoint(arrived):
                    node.sockets.peers.check_connections()
                self._has_items = inbox in arrived
                self._has_peers, self._has_clients = peers in arrived, clients in arrived
                self.turn()
                on_turn(node)
                if self._has_sent_only_heartbeats:
                    self._has_sent_only_heartbeats = False
                    time.sleep(HEARTBEAT_REPLIES_S)
            return ExitCode.OK
        finally:
            self.end()

    def begin(self) -> None:
        """Starts the threads and the ticks. Must be called before the first `turn`.

        The caller must call `end` after the last turn, even if a turn raised an exception."""
        node = self.node
        node.disk.start()
        self._status.publish()
        node.registrar.ask(node.address_book.bootstrap)
        node.lone_voter.begin()
        node.ticks.begin()

    @property
    def next_turn_s(self) -> float:
        """The time at which the next turn must begin, even if no input has arrived.

        On an idle node, the ticks between two heartbeats wait for the next heartbeat. One turn then
        handles all of them. This saves most turns of an idle node."""
        node = self.node
        if node.ticks.deferred:
            return node.ticks.next_s + node.ticks.deferred * node.ticks.tick_s
        ticks = min(node.core.ticks_to_heartbeat(), AT_ONCE_MAX)
        if not ticks:
            return node.ticks.next_s
        late_ticks = 0.0 if node.core.raft.role is Role.LEADER else HEARTBEAT_LATE_TICKS
        return node.ticks.next_s + (ticks - 1 + late_ticks) * node.ticks.tick_s

    def turn(self) -> None:
        """Runs one turn. Must be called when input has arrived, at `next_turn_s`, and at once while
        `has_more`."""
        self._turn()
        # A long turn delays every heartbeat, so the status shows the longest one.
        took_s = self._last_turn_s = self._clock() - self._turn_began
        if took_s > self.node.health.lag_s_max:
            self.node.health.lag_s_max = took_s

    def end(self) -> None:
        self._shutdown.close()

    def _turn(self) -> None:
        # Most turns need only a few of these steps. So each step is called only if it has work.
        node = self.node
        self._turn_began = self._clock()
        items = node.inbox.drain() if self._has_items else ()
        if self._postponed:
            items, self._postponed = [*self._postponed, *items], []
        for item in items:
            self._on_item(item)
        # The ticks are counted directly before the messages of the peers. A heartbeat is a promise
        # to elect no other leader for some ticks. Ticks that were due earlier are not part of them.
        now = self._clock()
        ticks = self._tick(now) if now >= node.ticks.next_s else 0
        input_count = len(items)
        if self._has_peers:
            input_count += self._take_peers()
        self._follow_leader()
        if self._has_clients:
            input_count += self._take_clients()
        if node.admission.held.identities:
            self._serve_held()
        if node.requests.are_waiting:
            node.requests.flush()
        # This call follows the client requests. So a lease renewal that has already arrived
        # prevents the expiry.
        for _ in range(ticks):
            node.on_tick()
        raft = node.core.raft
        if ticks and raft.role is Role.LEADER and not raft.heartbeat_elapsed:
            node.round_trips.is_due = True  # this turn sends heartbeats
        has_more = node.effects.carry_out_some()
        if node.reads.pending.must_ask:
            # The last read index has just arrived. Perhaps nothing else wakes this node soon.
            node.reads.flush()
            has_more = node.effects.carry_out_some() or has_more
        if self._last_led_term != (raft.term if raft.role is Role.LEADER else 0):
            self._on_leadership_changed()
        if node.reads.pending.size_bytes or node.reads.served:
            has_more = node.reads.serve() or has_more
        has_messages = bool(node.outbox.by_peer)
        self._send()
        has_more = node.continue_work(is_idle=not input_count and not has_more) or has_more
        self.has_more = has_more or bool(node.sockets.peers.closed)  # found while sending
        if ticks or input_count:  # a socket also wakes the loop after it has sent a message
            node.ticks.deferred = 0
        if ticks:
            is_idle = not (self._had_requests or input_count or self.has_more)
            if is_idle:
                node.ticks.deferred = self._deferrable_ticks()
            self._has_sent_only_heartbeats = is_idle and has_messages and raft.role is Role.LEADER
            self._had_requests = False
        self._status.on_turn()
        if node.members.was_removed:
            raise RemovedFromCluster(node.settings.node_id)
        if self._shutdown.stop_at is not None:
            self.is_stopped = self._shutdown.is_due()

    def _deferrable_ticks(self) -> int:
        """Returns how many ticks an idle node may put off. Any input still wakes it at once.

        A node without other members sends no heartbeats, and no election depends on its ticks."""
        node = self.node
        raft = node.core.raft
        if len(node.members.membership.members) != 1 or raft.role is not Role.LEADER:
            return 0
        is_working = node.store.last_applied < raft.log.last_index or node.leader_tasks.is_behind
        if is_working or node.watches.awaits_room or node.readiness.waits_for():
            return 0
        sleep_s = min(self.sleep_s_max, node.leases.next_expiry_s())
        # Watches need their next read index within two election timeouts (staleness.py).
        ticks_max = 2 * raft.config.election_timeout_ticks - AT_ONCE_MAX
        ticks = min(int(sleep_s / node.ticks.tick_s), ticks_max)
        return max(0, ticks - 1)

    def _send(self) -> None:
        """Sends the messages to peers and the replies to clients."""
        node = self.node
        # New entries are sent before the replies, so that the disks of the peers can start early.
        if node.replies.by_client and not node.outbox.is_awaited:
            node.replies.flush(node.reply)
        if node.outbox.by_peer:
            node.send_messages()
        if node.replies.by_client:
            node.replies.flush(node.reply)
        node.forwarded.flush()
        node.forwarder.flush()

    def _tick(self, now: float) -> int:
        """Passes the ticks that are due at `now` to the core, and returns their number."""
        node = self.node
        # If the previous turn was short, another thread or the machine itself caused the delay.
        late_s = max(0.0, self._turn_began - self.next_turn_s)
        is_follower = node.core.raft.role is not Role.LEADER
        has_missed_heartbeat = is_follower and node.ticks.next_s < self.next_turn_s <= now
        node.health.lag_s_max = max(node.health.lag_s_max, late_s)
        node.health.on_late(late_s, self._last_turn_s)
        ticks, are_left_out = node.ticks.take(now)
        if are_left_out:
            # The core has counted fewer ticks than the other nodes, so its lease may have expired.
            node.core.end_lease()
        if has_missed_heartbeat:
            node.ticks.restart()  # later ticks are then due shortly before a heartbeat
        for _ in range(ticks):
            if not node.lone_voter.is_waiting:
                node.lost_tail.tick()
            node.leader_search.on_tick()
        node.sockets.peers.tick()
        node.reads.expire()
        self._status.on_tick()
        return ticks

    def _on_item(self, item: object) -> None:
        node = self.node
        match item:
            case Durable():
                node.effects.on_durable(item)
            case DiskFailed(error) | Unusable(error):
                raise error
            case ThreadDied(name, error):
                self._log.error("thread died", thread=name, error=repr(error))
                raise item.exception()
            case Saved():
                self._on_saved(item)
            case Sent(node_id, ok, reason):
                node.snapshots.sending.pop(node_id, None)
                if ok or reason:
                    node.health.on_sent(node_id, "" if ok else reason)
                node.core.report_snapshot(node_id, ok)
                node.snapshots.maybe_save()
            case Received():
                self._on_received(item)
            case Registered(members, _, index):
                node.connections.on_leader_members(members, index)
                node.lone_voter.on_asked(None)
                node.readiness.on_registered()
            case Enrolled():
                self.enrolled, self.is_stopped = self.enrolled or item, True
            case Asked(refusal, reasons):
                node.readiness.refused_for = reasons
                node.lone_voter.on_asked(refusal)
            case PermanentRefusal(error):
                if isinstance(error, RemovedByRecovery):
                    log = node.core.raft.log
                    error.compare(log.last_index, log.last_term, log.commit_index)
                raise error
            case Digest():
                node.checker.on_digest(item)
            case Hashed():
                node.reads.on_hashed(item)
            case Done():
                node.backups.on_done(item)
            case Stop():
                self._shutdown.begin()
            case DetailsWanted():
                pass  # the item only ends a long sleep
            case _:
                raise TypeError(f"nobody handles {item!r}")

    def _on_saved(self, saved: Saved) -> None:
        node = self.node
        if isinstance(saved.error, StorageDamaged):
            raise saved.error
        if not node.effects.finish_started():
            self._postponed.append(saved)
            return
        node.health.on_snapshot(saved.error)
        meta = node.snapshots.on_saved(saved)
        node.environment.tidy_memory()
        if meta is not None:
            node.health.repeats.note(
                "snapshot saved", level="info", index=meta.index, term=meta.term
            )
            node.effects.compact(meta)
        node.backups.on_saved(saved.error)

    def _on_received(self, received: Received) -> None:
        node = self.node
        message = node.snapshots.to_message(received)
        if message is None:
            self._log.warning("snapshot refused", sender=received.sender, reason="malformed facts")
            return
        # The core uses the member list of the snapshot as soon as it receives the message. A
        # membership change that was committed before must not be applied after that.
        if not node.effects.finish_applying():
            self._postponed.append(received)
            return
        self._step(message)
        # Installs the snapshot. If the core ignores it, there can be many entries to apply.
        node.effects.carry_out_some()
        node.snapshots.discard_unused()

    def _take_peers(self) -> int:
        node = self.node
        own_id, awaited = node.core.id, node.round_trips.awaited
        payloads = node.sockets.peers.drain(PEER_BUDGET)
        for peer in node.sockets.peers.take_restarted():
            node.core.report_restarted(peer)
            node.failover.on_restarted(peer)
        for sender, payload in payloads:
            if sender == node.failover.lost_id and node.failover.ignores_lost_leader():
                continue
            node.members.presence.heard(sender)
            try:
                if payload.startswith(NOT_MSGPACK):
                    self._on_other_payload(sender, payload)
                    continue
                messages = decode_messages(payload, sender)
            except MalformedMessage as error:
                node.filter.count_malformed(sender, str(error))
                continue
            for message in messages:
                if awaited and type(message) is HeartbeatReply:
                    node.round_trips.on_reply(message)
                if message.to == own_id and not isinstance(message, InstallSnapshot):
                    self._step(message)
                else:
                    reason = f"{message.name} that is not for this socket"
                    node.filter.count_malformed(sender, reason)
        if payloads and node.core.raft.role is not Role.LEADER:
            # The process can also be paused after the ticks and before a heartbeat is handled.
            node.ticks.restart_if_due()
        return len(payloads)

    def _on_other_payload(self, sender: int, payload: bytes) -> None:
        """Handles a payload that contains no Raft messages. Raises MalformedMessage."""
        node = self.node
        if payload in follower_reports.KINDS:
            node.follower_reports.on_report(sender, payload)
        elif frames.is_forwarded(payload):
            self._on_forwarded(sender, frames.decode(payload))
        elif is_report(payload):
            node.checker.on_peer(sender, payload)
        else:
            raise MalformedMessage("a payload of an unknown kind")

    def _step(self, message: Any) -> None:
        reason = self.node.filter.why_not(message)
        if reason:
            self._log.debug("message dropped", type=message.name, reason=reason)
            return
        try:
            self.node.core.step(message)
        except RaftError as error:
            self._log.debug("message dropped", type=message.name, reason=str(error))

    def _on_forwarded(self, sender: int, frame: frames.Forwarded) -> None:
        node = self.node
        if isinstance(frame, frames.Requests):
            self._serve_clients(node.forwarded.accept(sender, frame))
        elif isinstance(frame, frames.Answers):
            node.forwarder.on_answers(frame)
        else:
            node.forwarder.on_lost(frame)

    def _take_clients(self) -> int:
        messages = self.node.sockets.clients.drain(CLIENT_BUDGET)
        if messages:
            self._serve_clients(messages)
        return len(messages)

    def _serve_clients(
        self, messages: Sequence[ClientMessage], is_confirmed: bool | None = None
    ) -> None:
        node = self.node
        self._had_requests = True
        node.replies.times.arrival_s = node.replies.times.clock()
        admit, fence, raft = node.admission.admit, node.fence, node.core.raft
        for message in messages:
            identity, received, key = message
            frame = admit(message, is_confirmed)
            if frame is None or (fence.is_fenced and fence.refuses(identity, frame)):
                continue
            if isinstance(frame, Request):
                if frame.may_be_forwarded and raft.role is not Role.LEADER:
                    # The leader checks the request again, and adds the header of a token itself.
                    node.forwarder.add(identity, cast(Request, received), key)
                else:
                    node.requests.request(identity, frame)
            elif isinstance(frame, Hello):
                node.requests.hello(identity, frame)
            elif isinstance(frame, BackupRequest | Fetch):
                node.on_backup_frame(identity, frame)
            else:
                node.watches.on_frame(identity, frame)

    def _serve_held(self) -> None:
        held = self.node.admission.held
        if held.is_due:
            covered, is_confirmed, later = held.take()
            self._serve_clients(covered, is_confirmed)
            self._serve_clients(later)
        held.flush()

    def _follow_leader(self) -> None:
        """Gives up a leader whose connection has ended. If there is a new one, continues at once
        with everything that has waited for it."""
        node = self.node
        raft, closed = node.core.raft, node.sockets.peers.closed
        if closed:
            node.failover.on_closed(closed)
            closed.clear()
        if node.sockets.peers.opened:
            node.sockets.peers.opened.clear()
            if raft.role is Role.LEADER:
                node.core.beat()  # a follower that has started gets entries only after a heartbeat
        if self._known_leader == (raft.leader_id, raft.term):
            return
        self._known_leader = (raft.leader_id, raft.term)
        if raft.leader_id:
            node.requests.on_new_leader()
            node.follower_reports.report_watches()

    def _on_leadership_changed(self) -> None:
        """Handles the gain or the loss of leadership.

        After a loss, this node cannot determine whether its pending proposals will be committed.
        The waiting clients therefore get an error."""
        core = self.node.core
        led_term = core.term if core.role is Role.LEADER else 0
        if self._last_led_term:
            self.node.requests.give_up("the leader changed before the outcome was known")
        self._last_led_term = led_term
        self.node.health.look_at_leader()  # the leadership may last less than a tick
