"""One running node: creates all its components, and owns them.

loop.py calls the components in the order of a turn. This module contains what concerns several of
them: their construction, the work after a change of the applied state, and their end.
"""

import struct
from collections.abc import Callable, Collection, Sequence

from metastore.engines.durable_log import DurableLog
from metastore.engines.store import Store
from metastore.node.access.admission import HeldFrames, RequestAdmission
from metastore.node.access.node_keys import NodeSecurity
from metastore.node.access.strangers import with_own_directory
from metastore.node.consistency.checker import ConsistencyChecker
from metastore.node.forwarding.forwarded import ForwardedClients
from metastore.node.forwarding.forwarder import Forwarder
from metastore.node.logs import Logger, core_tracer
from metastore.node.member_record import MemberRecord
from metastore.node.membership.address_book import AddressBook, to_record
from metastore.node.membership.follower_reports import FollowerReports
from metastore.node.membership.manager import MembershipManager
from metastore.node.membership.registration import Probed
from metastore.node.membership.split_guard import SplitGuard, check_join
from metastore.node.monitoring.health import HealthMonitor, WriteProbe
from metastore.node.monitoring.readiness import Readiness
from metastore.node.monitoring.round_trips import RoundTrips
from metastore.node.monitoring.status_board import StatusBoard
from metastore.node.raft.config import RaftConfig
from metastore.node.raft.messages import InstallSnapshot
from metastore.node.raft.model import Entry
from metastore.node.raft.node import RaftCore
from metastore.node.read_barrier import ReadBarrier
from metastore.node.replies import Replies, RequestTimes
from metastore.node.requests.backups import Backups
from metastore.node.requests.early_renewals import EarlyRenewals
from metastore.node.requests.read_requests import ReadRequests
from metastore.node.requests.request_handler import Quarantine, RequestHandler
from metastore.node.requests.write_requests import WriteRequests
from metastore.node.runtime.effects import Effects, Outbox
from metastore.node.runtime.environment import Environment
from metastore.node.runtime.leader_search import LeaderSearch, make_registrar
from metastore.node.runtime.member_connections import Links, MemberConnections
from metastore.node.runtime.voting_rules import (
    Failover,
    LostTail,
    MessageFilter,
)
from metastore.node.services.leader_tasks import LeaderTasks
from metastore.node.services.lease_clock import Downtime, LeaseClock
from metastore.node.services.quota import Quota
from metastore.node.services.staleness import Staleness
from metastore.node.services.watch_service import WatchService
from metastore.node.settings.schema import Settings
from metastore.node.settings.values import NODE_ID_MAX
from metastore.node.storage.identity import Identity, NotYetJoined
from metastore.node.storage.promise_file import PromiseFile
from metastore.node.storage.recovery import recover
from metastore.node.storage.snapshots import SnapshotManager
from metastore.node.ticks import Ticks
from metastore.transport.addresses import NodeAddress

APPEND_BYTES_MAX = 1 << 20
COMMITTED_BYTES_MAX = 256 << 10  # that the core returns at once
UNCOMMITTED_BYTES_MAX = 256 << 20
INFLIGHT_COUNT_MAX = 256
INFLIGHT_BYTES_MAX = 4 << 20  # to one peer; a turn that sends more delays all clients
CHECK_MS = 500  # time between two checks of components whose limits are seconds or minutes
PROGRESS_MS = 5_000  # time between two progress reports to a watch without events


class Node:
    """All components of one node.

    The constructor recovers the log and binds the sockets. `close` releases all resources,
    including the store and the log. Except for the inbox, only the loop thread may use the
    components."""

    def __init__(
        self,
        settings: Settings,
        identity: Identity,
        store: Store,
        raft_log: DurableLog,
        security: NodeSecurity | None,
        logger: Logger,
        environment: Environment,
        initial_members: Sequence[MemberRecord] = (),
        *,
        note_confirmed: Callable[[int], None],
    ) -> None:
        """With `initial_members`, a node without a log bootstraps a cluster of these members.
        `note_confirmed` durably stores `Identity.confirmed_list`.

        Raises JoinRefused, ListenFailed, NotYetJoined, StorageDamaged or StorageFailed. After an
        exception, nothing that the constructor opened remains open."""
        self.settings = settings
        self.store = store
        self.raft_log = raft_log
        self.security = security
        self.environment = environment
        self.log = logger

        self._recover(identity, initial_members)
        self.inbox = environment.make_inbox()
        self.status_board = StatusBoard(settings, identity, environment.clock)
        store.set_raft_node(self.status_board)
        self.core = self._make_core()
        self.ticks = Ticks(environment.boottime_clock, settings.tick_ms / 1000)
        self._ticks_per_check = max(1, CHECK_MS // settings.tick_ms)
        self._ticks_since_check = 0
        self.disk = environment.make_disk(raft_log, self.inbox.put, settings)
        self.snapshots = SnapshotManager(
            settings, store, self.recovered.mirror, self.inbox.put, environment.files
        )
        self.sockets = environment.bind_sockets(
            settings, identity, self.inbox, self.status_board, self.snapshots.prepare, security
        )
        self.outbox = Outbox()
        self.forwarded = ForwardedClients(self.core, self.sockets.peers.send)
        self.replies = Replies(self.core, self.sockets.clients, self.forwarded)
        self.times = RequestTimes(environment.clock)

        self._make_membership(identity, note_confirmed)
        self._make_state_services(identity)
        self._make_request_handling(identity)
        self._make_rules()
        self._make_effects()
        self.connections.follow(self.recovered.membership)
        self._make_monitoring(identity)
        if not identity.has_log:
            self.leader_search.on_bootstrapped(initial_members)

    # Construction

    def _recover(self, identity: Identity, initial_members: Sequence[MemberRecord]) -> None:
        is_initial_member = initial_members or (identity.has_log and not identity.joined)
        self.recovered = recover(
            self.raft_log,
            self.store,
            initial_members if is_initial_member else None,
            has_log=identity.has_log,
        )
        has_log = bool(self.recovered.membership.index)
        self.is_enrolling = not (has_log or identity.joined)
        if identity.joined and not has_log and len(self.settings.initial_members) == 1:
            raise NotYetJoined(self.settings.data_dir)
        self.address_book = AddressBook(
            self.settings.node_id,
            self.recovered.membership,
            [to_record(member) for member in self.settings.members],
            dict(self.settings.dial),
            self.recovered.committed,
            identity,
        )
        check_join(self.settings, identity, self.address_book)
        for warning in self.recovered.warnings:
            self.log.warning("recovered", what=warning)
        is_restart = identity.incarnation > 1
        self._promise = PromiseFile(self.environment.files, self.settings, is_restart=is_restart)

    def _make_core(self) -> RaftCore:
        settings, recovered = self.settings, self.recovered
        return RaftCore(
            RaftConfig(
                id=settings.node_id or NODE_ID_MAX,  # no peer is accepted until there is an id
                election_timeout_ticks=settings.election_timeout_ticks,
                heartbeat_ticks=settings.heartbeat_ticks,
                tick_ms=settings.tick_ms,
                promised_ticks=self._promise.former_ticks,
                storage=recovered.mirror,
                random=self.environment.rng,
                applied=recovered.last_applied,
                async_storage_writes=True,
                max_append_bytes=APPEND_BYTES_MAX,
                max_committed_bytes_per_ready=COMMITTED_BYTES_MAX,
                max_uncommitted_bytes=UNCOMMITTED_BYTES_MAX,
                max_inflight_count=INFLIGHT_COUNT_MAX,
                max_inflight_bytes=INFLIGHT_BYTES_MAX,
                disable_proposal_forwarding=True,
                step_down_on_removal=True,
                is_synced=settings.sync == "always",
                tracer=core_tracer(self.log, settings.log_level),
            )
        )

    def _make_membership(self, identity: Identity, note_confirmed: Callable[[int], None]) -> None:
        settings, recovered = self.settings, self.recovered
        self._addresses = NodeAddress(*self.sockets.with_ports(settings.own_member.addresses))
        self.connections = MemberConnections(
            self.address_book,
            self.sockets,
            self.status_board.show_members,
            is_isolated=lambda: self.split_guard.may_be_copy,
        )
        self.follower_reports = FollowerReports(
            self.core,
            self.store,
            lambda: self.watches.count > 0,
            self.sockets.peers.send,
            settings.election_timeout_ticks,
        )
        self.members = MembershipManager(
            self.core,
            settings.cluster_id,
            recovered.membership,
            self.replies,
            self.connections,
            election_timeout_ticks=settings.election_timeout_ticks,
            own_peer=self._addresses.peer,
            answer_probe=lambda probe: self.split_guard.answer(probe),
            why_not_admit=lambda: self.split_guard.why_not_admit(),
            unfit=self._unfit,
            logger=self.log,
        )
        self.split_guard: SplitGuard = SplitGuard(
            settings,
            identity,
            self.core,
            self.store,
            self.address_book,
            self.members.presence,
            send_probe=lambda probe, addresses: self.registrar.probe(probe, addresses),
            note_confirmed=note_confirmed,
            logger=self.log,
        )

    def _unfit(self) -> Collection[int]:
        """Returns the nodes that must not lead: quarantined ones, those that still apply old
        entries, and this one if its disk hangs."""
        unfit = [node_id for node_id, _ in self.store.quarantined]
        unfit += self.follower_reports.nodes_with_backlog()
        if self.probe.is_disk_hanging():
            unfit.append(self.settings.node_id)
        return unfit

    def _make_state_services(self, identity: Identity) -> None:
        """Creates the components that depend on the applied state."""
        settings, core, store = self.settings, self.core, self.store
        self.quota = Quota(
            store,
            quota_bytes=settings.quota_bytes,
            auto_compact_revisions=settings.auto_compact_revisions,
            auto_compact_ms=settings.auto_compact_ms,
            tick_ms=settings.tick_ms,
        )
        self._downtime = Downtime(core, store, self.environment.stamp)
        self.writes = WriteRequests(
            core,
            store,
            self.disk,
            self.members,
            self.replies,
            times=self.times,
            quota=self.quota,
            downtime=self._downtime,
        )
        self._renewals = EarlyRenewals(core, store, self.writes.reply_early)
        self.leases = LeaseClock(store, self.environment.clock)
        self.leases.restart()
        store.set_lease_clock(self.leases.remaining_s)
        self.leader_tasks = LeaderTasks(
            core,
            store,
            self.leases,
            self.quota,
            propose_waiting=self.writes.propose_waiting,
            stamp=self.environment.stamp,
        )
        self.writes.is_overflowing = self.leader_tasks.is_overflowing
        self.watches = WatchService(
            store,
            self.sockets.clients.reply,
            self.follower_reports.on_watch,
            progress_ticks=max(1, PROGRESS_MS // settings.tick_ms),
        )
        self._auth_revision = store.auth_revision  # for which the watches were checked
        self.checker = ConsistencyChecker(
            settings,
            core,
            store,
            self.members,
            self.replies,
            send=self.sockets.peers.send,
            report=self.inbox.put,
            logger=self.log,
        )
        self.quarantine = Quarantine(core, store, identity.directory_id, self.replies, self.log)
        self.quarantine.update()
        self._update_duties()

    def _make_request_handling(self, identity: Identity) -> None:
        settings, core, sockets = self.settings, self.core, self.sockets
        context_prefix = b"%x/%d/" % (identity.directory_id, identity.incarnation)
        self.barrier = ReadBarrier(core, self.store, self.ticks, context_prefix)
        self.reads = ReadRequests(
            core,
            self.store,
            self.members,
            self.ticks,
            self.replies,
            self.times,
            barrier=self.barrier,
            unsent_bytes=sockets.clients.unsent_bytes,
            is_held=self._downtime.is_uncounted,
            report=self.inbox.put,
        )
        self.readiness = Readiness(
            core,
            self.barrier,
            self.members,
            settings.election_timeout_ticks,
        )
        self.staleness = Staleness(core, self.store, self.barrier, self.watches)
        self.requests = RequestHandler(
            core,
            self.reads,
            self.writes,
            self.members,
            self.address_book,
            self.checker,
            self.replies,
            times=self.times,
            split_guard=self.split_guard,
            own_addresses=self._addresses,
        )
        self.backups = Backups(
            self.store,
            self.snapshots.save_now,
            self.replies.add,
            self.inbox.put,
            tick_ms=self._ticks_per_check * settings.tick_ms,
        )
        if self.security is not None:
            self.security.user_of_token = self.store.user_of_token
        self.admission = RequestAdmission(
            None if self.security is None else self.security.is_node,
            self.store,
            HeldFrames(core, self.barrier, lambda: self.quarantine.is_quarantined),
            self.replies,
            connections_max=settings.connections_max,
            tick_ms=self._ticks_per_check * settings.tick_ms,
            has_watches=self.watches.has_watches,
            logger=self.log,
        )
        if settings.serves_only_gateway:
            own = (identity.node_id, identity.directory_id)
            self.admission.membership = lambda: with_own_directory(self.members.membership, *own)
        instance_id = struct.pack(">QQ", identity.directory_id, identity.incarnation)
        self.forwarder = Forwarder(
            core, instance_id, self.replies, sockets.peers.send, settings.heartbeat_ticks
        )

    def _make_rules(self) -> None:
        """Creates the rules that restrict the votes of this node."""
        core = self.core
        self.lost_tail = LostTail(core, self.recovered.durable_commit_index)
        self.filter = MessageFilter(core, self.lost_tail, self.log)
        self.failover = Failover(core, self.environment.boottime_clock)

    def _make_effects(self) -> None:
        self.effects = Effects(
            self.core,
            self.store,
            self.recovered,
            self.disk,
            self.outbox,
            self.snapshots,
            self,
            self.environment.clock,
        )

    def _make_monitoring(self, identity: Identity) -> None:
        """Creates the components that monitor this node and register it with the cluster."""
        settings = self.settings
        self.health = HealthMonitor(
            self.core,
            self.members,
            self.store,
            self.disk.latencies,
            settings,
            self.environment.boottime_clock,
            self.log,
        )
        self.health.without_address = self.address_book.without_address
        self.probe = WriteProbe(self.core, self.store, self.disk, self.status_board)
        self.round_trips = RoundTrips(self.environment.clock)
        self.links = Links(self.address_book, self.sockets)
        parts = (self.members, self.address_book, self.sockets, self.environment)
        self.registrar = make_registrar(settings, identity, *parts, self.inbox, self.security)
        self.leader_search = LeaderSearch(
            self.core,
            self.address_book,
            self.registrar,
            self.sockets.peers,
            self.store,
            settings.election_timeout_ticks,
        )

    # The applied state. effects.py calls these methods.

    def on_configuration(self, entry: Entry) -> bytes:
        record = self.members.on_entry(entry)
        self.leader_search.on_members_changed()
        self._update_guard()
        return record

    def on_applied(self) -> None:
        self.leases.take_changes()
        if self.split_guard.waits_for:
            self._update_guard()
        self._downtime.on_applied(has_leases=bool(self.leases))
        if self.watches.table.count:
            self._publish()
        if self.quarantine.update():
            self._update_duties()

    def on_paused(self) -> None:
        self.leases.stop()
        self._renewals.read_ahead()
        self.environment.tidy_memory()

    def on_installed(self, configuration: bytes) -> None:
        self.members.on_installed(configuration)
        self.environment.tidy_memory()
        self.leases.restart()
        self.leader_tasks.on_installed()
        self._update_guard()
        self._publish()
        if self.quarantine.update():
            self._update_duties()

    def _publish(self) -> None:
        """Sends the new events, but first ends the watches that have lost their permission."""
        if self._auth_revision != self.store.auth_revision:
            self._auth_revision = self.store.auth_revision
            self.watches.cancel_denied(self.admission.why_not_watch)
        self.watches.publish()

    def on_read_index(self, context: bytes, read_index: int) -> None:
        self.barrier.confirm(context, read_index)

    def send_messages(self) -> None:
        if self.round_trips.is_due:
            self.round_trips.on_sending(self.outbox.by_peer)
        for node_id in self.outbox.flush(self.sockets.peers):
            self.core.report_unreachable(node_id)

    def send_snapshot(self, message: InstallSnapshot) -> None:
        address = self.address_book.snapshot_address_or_none(message.to)
        self.snapshots.send(message, address, self.sockets.sender)

    def _update_guard(self) -> None:
        self.split_guard.update()
        self._update_duties()

    def _update_duties(self) -> None:
        """Passes on whether this node may lead, and whether it may serve watches."""
        is_fit = not (self.quarantine.is_quarantined or self.address_book.is_before_own_entry)
        self.core.set_may_lead(is_fit)
        self.watches.refuse_all(self.quarantine.reason or self.split_guard.refusal)

    # The loop calls these methods.

    def begin(self) -> None:
        """Starts the work of the node. Raises DataDirectoryUnusable."""
        self.disk.start()
        self._update_guard()
        if not self.split_guard.may_be_copy:
            self.leader_search.begin()

    def on_probed(self, probed: Probed) -> None:
        was_isolated = self.split_guard.may_be_copy
        self.split_guard.on_probed(probed.probe, probed.answers)
        self._update_guard()
        if was_isolated and not self.split_guard.may_be_copy:
            self.connections.follow(self.members.membership)
            self.leader_search.begin()

    def waits_for(self) -> str:
        """Returns what the node waits for, or "" if it is ready."""
        return self.split_guard.waits_for or self.readiness.waits_for()

    @property
    def may_campaign(self) -> bool:
        """Whether the core gets ticks. Without them, a follower starts no election."""
        return not (self.split_guard.may_be_copy or self.lost_tail.is_missing)

    def on_tick(self) -> None:
        """Called once per tick. Components with long limits are called less often, because they
        would take most of the time of an idle node."""
        is_stopping = self.requests.is_stopping
        self.leader_tasks.on_tick(is_stopping=is_stopping)
        if self.leader_tasks.is_behind and self.leader_tasks.is_overflowing():
            self.snapshots.hurry()  # the store deletes no old versions during a snapshot
        self.checker.on_tick(is_stopping=is_stopping)
        self.staleness.on_tick()
        self.admission.held.on_tick()
        self.watches.tick()
        self.follower_reports.on_tick()
        self.members.on_tick()
        self.split_guard.on_tick()
        self.forwarder.on_tick()
        self.requests.on_tick()
        self.readiness.on_tick()
        self.health.look_at_leader()
        if self.security is not None:
            self.security.on_tick()
        self._ticks_since_check += 1
        if self._ticks_since_check >= self._ticks_per_check:
            self._ticks_since_check = 0
            passed_s = self._ticks_per_check * self.ticks.tick_s
            self.probe.on_check(passed_s, is_stopping=is_stopping)
            self.links.on_check(passed_s)
            self.health.on_tick()
            self._promise.on_tick(self.ticks.count)
            self.backups.tick()
            self.admission.tick()
            if self.security is not None:
                self.security.reload()

    def continue_work(self, *, is_idle: bool) -> bool:
        """Continues the work that may take several turns: slow watches, and the compaction of the
        store. Returns whether the next turn must begin at once."""
        has_more = self.watches.table.count > 0 and self.watches.flush()
        has_more |= self.admission.held.is_due
        has_more |= self.writes.has_more
        if self.leader_tasks.is_behind:
            self.leader_tasks.compact_a_little(is_idle=is_idle)
            has_more |= self.leader_tasks.has_more
        return has_more

    def close(self, disk_close_s: float) -> None:
        """Closes all components. Waits at most `disk_close_s` seconds for the disk thread. If this
        thread hangs, it is left running, because the process exits anyway. The sockets do not wait
        for unsent messages."""
        self.registrar.close()
        finished = self.disk.close(disk_close_s)
        self.sockets.close()
        if finished:  # otherwise the disk thread still uses the log or the shared database
            self.raft_log.close()
            self.store.close()
            self.backups.close()
        self.inbox.close()  # last, because all other threads report through the inbox
        self.environment.close()
