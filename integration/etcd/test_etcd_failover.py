"""The behaviour of etcd clients with several endpoints when their member is killed or paused.

Where it is cheap, the same tests run with real etcd members, which define the expected behaviour.
"""

import os
import signal
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import psutil
import pytest

from integration.etcd.failover_clients import (
    NO_LEADER,
    TIMED_OUT,
    EtcdChannel,
    EtcdctlWatch,
    LeaseRenewer,
    LockWaiter,
    Watcher,
    Writer,
    answers_of,
)
from integration.etcd.leader_managers import GrpcStore, HttpStore, Team
from integration.support.gateways import EtcdCluster, GatewayCluster, is_healthy
from metastore.etcd.protocol.messages import lock as locks
from metastore.etcd.protocol.messages import rpc
from metastore.testing.waiting import eventually

PREFIX = b"w/"
LOCK = b"mutex"
TTL_S = 4
BEFORE, AFTER = 40, 40  # acknowledged writes
type System = tuple[list[str], Callable[[], None], Callable[[], None]]


@pytest.fixture
def system(request: Any, make_gateways: Callable[..., GatewayCluster], tmp_path: Path) -> Any:
    """Returns the endpoints (the victim's first), a function that kills the victim, and one that
    restores and checks it.
    """
    if request.param == "a member of etcd":
        yield from of_etcd(tmp_path)
    else:
        yield of_ours(make_gateways(3), kills_node=request.param == "a node")


def of_ours(ours: GatewayCluster, kills_node: bool) -> System:
    ours.start_with_gateways()
    victim = ours.leader()
    first = [ours.urls[victim], *(ours.urls[node_id] for node_id in ours.others(victim))]
    pid = ours.gateway_pid(victim)

    def is_back() -> None:
        eventually("the gateway runs again", lambda: ours.gateway_pid(victim) not in (0, pid))
        ours.wait_for_gateways(victim)

    def kill_gateway() -> None:
        os.kill(pid, signal.SIGKILL)

    def kill_node() -> None:
        ours.kill(victim)
        eventually("the gateway has died with its node", lambda: not is_healthy(first[0]))
        eventually("its process too", lambda: not psutil.pid_exists(pid))

    def restart() -> None:
        ours.start(victim)
        is_back()

    return (first, kill_node, restart) if kills_node else (first, kill_gateway, is_back)


def of_etcd(folder: Path) -> Iterator[System]:
    etcds = EtcdCluster(folder)
    try:
        yield etcds.etcd_endpoints, lambda: etcds.kill(0), lambda: etcds.start(0)
    finally:
        etcds.stop()


class Clients:
    """All clients of one scenario."""

    def __init__(self, endpoints: list[str], stack: ExitStack) -> None:
        self.channel = EtcdChannel(endpoints)
        stack.callback(self.channel.close)
        start = self.channel.put(b"begin", b"") + 1
        self.holder = LeaseRenewer(endpoints, TTL_S)
        self.second = LeaseRenewer(endpoints, TTL_S)
        self.channel.put(b"kept", b"", lease=self.holder.lease)
        request = locks.LockRequest(name=LOCK, lease=self.holder.lease)
        self.lock_key = self.channel.call("Lock/Lock", request).key
        self.waiter = LockWaiter(endpoints, LOCK, self.second.lease)
        self.watcher = Watcher(endpoints, PREFIX, start)
        self.writer = Writer(endpoints, PREFIX)
        self.workers = [self.holder, self.second, self.waiter, self.watcher, self.writer]
        for worker in self.workers:
            worker.start()
            stack.callback(worker.stop)
        self.etcdctl = EtcdctlWatch(endpoints, PREFIX, start)
        stack.callback(self.etcdctl.stop)

    def wait_for_writes(self, count: int) -> None:
        aim = len(self.writer.acknowledged) + count
        eventually("writes go on", lambda: len(self.writer.acknowledged) >= aim)

    def check_data(self) -> None:
        """Checks that no acknowledged write is lost, and that both watches received each revision
        once, in order.
        """
        self.writer.stop()
        for watch in (self.watcher, self.etcdctl):
            # Reads the keys each time, because a write without a reply may still be applied.
            what = (
                f"{type(watch).__name__} has seen all; etcdctl printed {self.etcdctl.other_lines}"
            )
            eventually(what, lambda watch=watch: watch.seen == self.kept())
        by_key = {key: revision for revision, key in self.kept()}
        acknowledged = self.writer.acknowledged
        assert {key: by_key.get(key) for key in acknowledged} == acknowledged

    def kept(self) -> list[tuple[int, bytes]]:
        return [(kv.mod_revision, kv.key) for kv in self.channel.all_keys(PREFIX)]

    def check_leases(self) -> None:
        """Checks the leases and the lock.

        The renewed lease and its key still exist. The lock still belongs to its holder. After the
        release, the waiting client gets the lock through another member.
        """
        assert 0 not in self.holder.answers + self.second.answers
        request = rpc.LeaseTimeToLiveRequest(ID=self.holder.lease, keys=True)
        found = self.channel.call("Lease/LeaseTimeToLive", request)
        assert found.TTL > 0
        assert sorted(found.keys) == sorted([b"kept", self.lock_key])
        assert self.waiter.key == b""
        self.channel.call("Lock/Unlock", locks.UnlockRequest(key=self.lock_key))
        eventually("the lock has gone on", lambda: self.waiter.key)


@pytest.mark.long
@pytest.mark.parametrize("system", ["a node", "a gateway", "a member of etcd"], indirect=True)
def test_etcd_clients_continue_at_another_member_when_their_member_is_killed(
    system: System,
) -> None:
    endpoints, kill, come_back = system
    with ExitStack() as stack:
        clients = Clients(endpoints, stack)
        clients.wait_for_writes(BEFORE)
        eventually("all is under way", lambda: clients.watcher.seen and clients.etcdctl.seen)
        kill()
        clients.wait_for_writes(AFTER)
        renewed = len(clients.holder.answers)
        eventually("renewals go on", lambda: len(clients.holder.answers) > renewed + 2)
        come_back()
        clients.check_leases()
        clients.check_data()
        assert [worker.broken for worker in clients.workers if worker.broken] == []
        # A stream must have been interrupted, otherwise the test proves nothing.
        assert clients.watcher.refusals


@contextmanager
def asleep(pids: list[int]) -> Iterator[None]:
    for pid in pids:
        os.kill(pid, signal.SIGSTOP)
        # Linux stops each thread separately, and until then the thread can still answer.
        for one in [t.id for t in psutil.Process(pid).threads()] if psutil.LINUX else [pid]:
            eventually("it stands", lambda one=one: psutil.Process(one).status() == "stopped")
    try:
        yield
    finally:
        for pid in pids:
            os.kill(pid, signal.SIGCONT)


def leads(endpoint: str) -> bool:
    channel = EtcdChannel([endpoint])
    status = channel.call("Maintenance/Status", rpc.StatusRequest())
    channel.close()
    return bool(status.leader == status.header.member_id)


def without_majority(endpoint: str, others: list[int]) -> dict[str, Any]:
    """Returns the replies of one member to requests without a deadline while all other members are
    paused.
    """
    with ExitStack() as stack:
        channel = EtcdChannel([endpoint])
        stack.callback(channel.close)
        watcher = Watcher([endpoint], PREFIX, channel.put(b"begin", b"") + 1)
        renewer = LeaseRenewer([endpoint], ttl_s=600)
        for worker in (renewer, watcher):
            worker.start()
            stack.callback(worker.stop)
        eventually("the lease is kept alive", lambda: renewer.answers)
        with asleep(others):
            outcomes = answers_of(channel, renewer.lease)
            for worker in (renewer, watcher):
                eventually("the stream ends", lambda worker=worker: NO_LEADER in worker.refusals)
        revision = eventually("writes resume", lambda: channel.put_or_none(PREFIX, b""))
        outcomes["read back"] = channel.all_keys(PREFIX)[0].mod_revision == revision
        eventually("the watch resumes", lambda: watcher.seen == [(revision, PREFIX)])
        renewed = len(renewer.answers)
        eventually("renewals too", lambda: len(renewer.answers) > renewed)
        assert renewer.broken + watcher.broken == []
        return outcomes


@pytest.mark.long
def test_a_member_without_a_majority_returns_the_same_errors_as_etcd_and_recovers(
    make_gateways: Callable[..., GatewayCluster], tmp_path: Path
) -> None:
    ours, etcds = make_gateways(3), EtcdCluster(tmp_path)
    try:
        ours.start_with_gateways()
        leader = ours.leader()
        # The requests go to a follower. When the leader resumes, it may or may not have been
        # replaced.
        asked, other = ours.others(leader)
        our_pids = [ours.pids[leader], ours.pids[other]]
        with ThreadPoolExecutor(2) as pool:
            of_ours = pool.submit(without_majority, ours.urls[asked], our_pids)
            number = next(n for n, url in enumerate(etcds.etcd_endpoints) if not leads(url))
            others = [etcds.pid(n) for n in range(3) if n != number]
            of_etcds = pool.submit(without_majority, etcds.etcd_endpoints[number], others)
            assert of_ours.result() == of_etcds.result()
    finally:
        etcds.stop()
    assert of_ours.result()["put"] == TIMED_OUT


@pytest.mark.long
def test_a_gateway_whose_node_is_paused_uses_other_nodes_for_all_requests_except_the_status(
    make_gateways: Callable[..., GatewayCluster],
) -> None:
    ours = make_gateways(3)
    ours.start_with_gateways()
    sleeper = ours.leader()
    channel = EtcdChannel([ours.urls[sleeper]])
    channel.put(b"begin", b"")
    watcher = Watcher([ours.urls[sleeper]], PREFIX, 1)
    watcher.start()
    try:
        with asleep([ours.pids[sleeper]]):
            eventually("writes reach the new leader", lambda: channel.put_or_none(PREFIX, b""))
            outcomes = answers_of(channel, 1)
            eventually("its streams send clients to others", lambda: NO_LEADER in watcher.refusals)
        assert [name for name, message in outcomes.items() if message != "an answer"] == ["status"]
        assert outcomes["status"] == TIMED_OUT
        eventually("the watch resumes", lambda: [key for _, key in watcher.seen] == [PREFIX])
        eventually("its node answers", lambda: answers_of(channel, 1)["status"] == "an answer")
    finally:
        watcher.stop()
        channel.close()


@pytest.mark.long
def test_programs_that_elect_a_leader_through_etcd_have_one_at_a_time_during_two_failovers(
    make_gateways: Callable[..., GatewayCluster],
) -> None:
    ours = make_gateways(3)
    ours.start_with_gateways()
    leader = ours.leader()
    endpoints = [ours.urls[node_id] for node_id in (leader, *ours.others(leader))]
    teams = [Team(GrpcStore, endpoints), Team(HttpStore, endpoints)]
    with ExitStack() as stack:
        for team in teams:
            team.start(stack)
        first = [team.store.look() for team in teams]
        ours.kill(leader)  # both leading managers are connected to it
        for team, look in zip(teams, first, strict=True):
            manager = team.managers[0]
            renewals = manager.renewals
            eventually("its lease is renewed", lambda m=manager, r=renewals: m.renewals > r + 2)
            found = eventually("somebody answers", team.looked)
            assert found[:2] == look[:2] == ("m0", look.create_revision)
        ours.start(leader)
        second = ours.leader()
        ours.kill(second)
        for team in teams:  # the leading managers fail at the same time
            team.managers[0].freeze()
        for team in teams:
            others = team.managers[1:]
            eventually("another one leads", lambda others=others: any(m.holds for m in others))
            team.managers[0].thaw()
        for team, look in zip(teams, first, strict=True):
            eventually("one leads", lambda team=team: any(m.holds for m in team.managers))
            found = eventually("somebody answers", team.looked)
            assert found.create_revision > look.create_revision
    for team in teams:
        team.check_one_at_a_time()
