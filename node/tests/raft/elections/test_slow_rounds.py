"""Messages take longer than an election timeout. The term must not rise again and again (B8)."""

from typing import Any

import pytest

from metastore.node.raft.messages import RequestPreVote, RequestVote
from metastore.node.raft.model import RaftRole
from metastore.node.tests.raft.raft_network import Network
from metastore.node.tests.raft.raft_server import ELECTION_TIMEOUT_TICKS, Server, grant

pytestmark = pytest.mark.usefixtures("storage_mode")

STEPS = 400
FIVE = (1, 2, 3, 4, 5)
# A request and its reply can take twice as long. The longest random election timeout is only half
# of this delay.
DELAY_MAX = 4 * ELECTION_TIMEOUT_TICKS


def terms_gone_through(seed: int, **settings: Any) -> int:
    """Returns by how much the term rises while messages take up to four election timeouts."""
    network = Network.bootstrapped(seed, voters=FIVE, **settings)
    network.elect(1)
    network.catch_up()
    term = network[1].core.term
    network.delay_max = DELAY_MAX
    network.pass_ticks(STEPS)
    network.heal()
    network.wait(lambda: network.leader is not None, "somebody leads")
    network.catch_up()
    return max(server.core.term for server in network.servers.values()) - term


@pytest.mark.long
@pytest.mark.parametrize("seed", range(4))
def test_messages_slower_than_an_election_timeout_raise_the_term_by_at_most_two(seed: int) -> None:
    assert terms_gone_through(seed) <= 2


def test_twin_without_pre_vote_slow_messages_raise_the_term_repeatedly() -> None:
    assert terms_gone_through(0, pre_vote=False) > 20


def ticks_until_pre_vote(server: Server) -> int:
    count = 0
    while server.core.role is not RaftRole.PRE_CANDIDATE:
        server.tick()
        count += 1
    return count


def ticks_as_candidate(server: Server) -> tuple[int, RequestVote]:
    """Lets the server win a pre-vote, and returns how long it then waits for the votes."""
    ticks_until_pre_vote(server)
    server.step(grant(next(one for one in server.read() if type(one) is RequestPreVote)))
    request = next(one for one in server.read() if type(one) is RequestVote)
    return ticks_until_pre_vote(server), request


def test_only_a_slow_vote_makes_the_next_election_longer() -> None:
    server, usual_max = Server(1, pre_vote=True), 2 * ELECTION_TIMEOUT_TICKS
    for _ in range(6):
        count, request = ticks_as_candidate(server)
        assert count < usual_max
    server.tick(usual_max)
    server.step(grant(request))
    assert ticks_as_candidate(server)[0] > usual_max
    assert ticks_as_candidate(server)[0] < usual_max


def test_a_vote_that_arrives_a_term_too_late_makes_the_next_election_longer() -> None:
    server = Server(1, pre_vote=True)
    (first, request), (second, _) = (ticks_as_candidate(server) for _ in range(2))
    server.step(grant(request))
    assert ticks_as_candidate(server)[0] >= first + second + ELECTION_TIMEOUT_TICKS


def test_a_leader_that_has_stepped_down_lets_the_others_try_more_than_once() -> None:
    server = Server(1)
    server.lead()
    timeout_ticks, term = server.core.config.election_timeout_ticks, server.core.term + 1
    server.core.step_down()
    server.step(RequestVote(sender=2, to=1, term=term, last_log_index=0, last_log_term=0))
    server.tick(5 * timeout_ticks)
    assert server.core.role is RaftRole.FOLLOWER
    server.tick(2 * timeout_ticks)
    assert server.core.role is not RaftRole.FOLLOWER
