"""Figure 8 of the Raft paper (scenario C1): an entry of an earlier term is not committed by
counting replicas. Entry 2 is the first entry of each leader.
"""

import pytest

from metastore.node.tests.raft.raft_network import Network

pytestmark = pytest.mark.usefixtures("storage_mode")


def stand_until_elected(network: Network, node_id: int) -> None:
    """Starts elections until the node leads. Its first attempts may be in terms in which other
    nodes have already voted.
    """
    server = network[node_id]
    for _ in range(3):
        if not server.leads:
            server.core.campaign()
            network.work(server)
            network.pass_ticks(2)
    assert server.leads


def five_servers_until_c() -> Network:
    """Plays the steps (a) to (c) of the figure.

    (a) Node 1 leads and replicates its entry only to 2. (b) Node 1 is killed. Node 5 leads with 3
    and 4 and has an entry that no other node receives. (c) Node 5 is killed. Node 1 leads again and
    replicates its old entry to 3 as well.
    """
    network = Network.bootstrapped(
        voters=(1, 2, 3, 4, 5),
        pre_vote=False,
        check_quorum=False,
        election_timeout_ticks=10_000,
        max_append_bytes=0,  # one entry at a time
        max_committed_bytes_per_ready=1 << 20,
    )
    stand_until_elected(network, 1)
    network.partition((1, 2))
    network.pass_ticks(3)
    network.kill(1)
    network.partition((3, 4, 5))
    stand_until_elected(network, 5)
    network.partition()
    network.pass_ticks(3)
    network.kill(5)
    network.restart(1)
    network.partition((1, 2, 3))
    stand_until_elected(network, 1)
    network.wait(lambda: network[3].core.last_index == 2, "3 has the old entry")
    network.drop(1, 3)
    network.pass_ticks(3)
    terms = {node: network[node].core.raft.log.term_or_zero(2) for node in (1, 2, 3, 5)}
    assert terms[1] == terms[2] == terms[3] < terms[5] < network[1].core.term
    return network


def five_leads_again() -> Network:
    """Plays step (d): nodes 1 and 2 are killed, and 5 overwrites their entry with its own."""
    network = five_servers_until_c()
    network.kill(1, 2)
    network.restart(5)
    network.partition((3, 4, 5))
    stand_until_elected(network, 5)
    network.catch_up(3, 4)
    return network


def test_an_entry_of_an_earlier_term_on_a_majority_may_be_overwritten() -> None:
    network = five_leads_again()
    network.restart(1, 2)
    network.heal()
    network.catch_up()
    logs = {str(server.core.raft.log.slice(2, 4)) for server in network.servers.values()}
    assert len(logs) == 1


def test_a_node_without_a_committed_entry_of_the_last_leaders_term_is_not_elected() -> None:
    """Step (e)."""
    network = five_servers_until_c()
    network.partition((1, 2, 3))
    network.wait(lambda: network[1].core.commit_index == 3, "1 commits in its term")
    network.kill(1)
    network.restart(5)
    network.partition((2, 3, 4, 5))
    for _ in range(4):
        network[5].core.campaign()
        network.work(network[5])
        network.pass_ticks(2)
    assert not network[5].leads
