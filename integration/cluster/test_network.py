"""Three nodes on three hosts in a network with cuts in one or both directions, lost packets and
delays. Writes continue, and no acknowledged write is lost.

Skipped with a reason if network namespaces cannot be created.
"""

from collections.abc import Callable, Iterator

import pytest

from integration.support.hardware import network
from integration.support.hardware.network import Network
from integration.support.node_processes import NodeProcesses
from integration.support.replicas import wait_for_same_hash
from integration.support.workloads.load import Written, start_writers
from metastore.testing.waiting import eventually

pytestmark = [
    pytest.mark.skipif(bool(network.why_not()), reason=network.why_not() or "it can be made"),
]
NODES = (1, 2, 3)
CLIENTS = 4  # the host of the clients
ENOUGH = 20  # acknowledged writes during a fault


@pytest.fixture(scope="module")
def hosts() -> Iterator[Network]:
    with Network(4, seed=20) as made:
        yield made


@pytest.fixture
def spread(hosts: Network, make_cluster: Callable[..., NodeProcesses]) -> Iterator[NodeProcesses]:
    """Yields a running cluster with each node on its own host."""
    cluster = make_cluster(3, options=("--insecure",))
    for node_id in NODES:
        cluster.hosts[node_id] = hosts.address(node_id)
        cluster.around[node_id] = hosts.command(node_id)
    cluster.context = hosts.context(CLIENTS)
    cluster.start()
    cluster.leader()
    yield cluster
    hosts.heal()
    hosts.degrade()
    cluster.end()


def writes_go_on(written: Written, cluster: NodeProcesses, fault: str) -> None:
    """Checks that new writers get acknowledgements during the fault."""
    with cluster.client(timeout_s=10) as client:
        writers = start_writers(client, fault)
        eventually(
            f"{ENOUGH} writes are acknowledged: {fault}",
            lambda: sum(len(writer.acknowledged) for writer in writers) > ENOUGH,
            60,
        )
        written.stop(writers)
        written.check(client, fault)


def test_writes_succeed_and_none_is_lost_while_the_links_of_the_leader_are_cut(
    hosts: Network, spread: NodeProcesses
) -> None:
    written = Written()
    leader = spread.leader()
    followers = spread.others(leader)

    # The leader receives all messages but cannot send to other nodes.
    for follower in followers:
        hosts.cut(leader, follower)
    successor = spread.leader(among=followers)
    writes_go_on(written, spread, "leader cannot send")
    hosts.heal()
    spread.leader()

    leader = spread.leader()
    # The leader can send to all nodes but receives nothing from them.
    for follower in spread.others(leader):
        hosts.cut(follower, leader)
    writes_go_on(written, spread, "leader cannot hear")
    hosts.heal()
    spread.leader()

    leader = spread.leader()
    hosts.isolate(leader)
    successor = spread.leader(among=spread.others(leader))
    assert successor != leader
    writes_go_on(written, spread, "leader isolated")
    hosts.heal()
    spread.leader()
    with spread.client(timeout_s=10) as client:
        written.check(client, "after all cuts")
        revision = client.put("last", "one").revision
    wait_for_same_hash(spread, revision)


def test_writes_succeed_on_a_slow_network_that_loses_packets(
    hosts: Network, spread: NodeProcesses
) -> None:
    written = Written()
    lost = hosts.lost_count
    hosts.degrade(delay_s=0.01, loss=0.02)
    writes_go_on(written, spread, "slow and losing")
    assert hosts.lost_count > lost, "no packet was dropped, so nothing was tested"
    hosts.degrade()
    with spread.client(timeout_s=10) as client:
        written.check(client, "healthy again")
        revision = client.put("last", "one").revision
    wait_for_same_hash(spread, revision)
