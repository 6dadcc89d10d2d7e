"""A ticket passes only with a read index that was requested after it was taken (§6.4)."""

import pytest

from metastore.node.read_barrier import OPEN_TICKETS_MAX, RETRY_TICKS
from metastore.node.tests.scripted_barrier import ScriptedBarrier


@pytest.fixture
def barrier() -> ScriptedBarrier:
    return ScriptedBarrier()


def test_a_ticket_passes_when_its_read_index_is_applied(barrier: ScriptedBarrier) -> None:
    ticket = barrier.enter()
    assert not barrier.has_passed(ticket)
    barrier.answer(5)
    barrier.store.last_applied = 4
    assert not barrier.has_passed(ticket)
    barrier.store.last_applied = 5
    assert barrier.has_passed(ticket)


def test_one_request_serves_all_who_have_entered(barrier: ScriptedBarrier) -> None:
    assert not barrier.flush()
    tickets = [barrier.enter(), barrier.enter()]
    barrier.answer(0)
    assert all(map(barrier.has_passed, tickets))
    barrier.ticks.count += RETRY_TICKS
    assert not barrier.flush()
    assert len(barrier.contexts) == 1


def test_an_earlier_request_does_not_count_for_a_later_ticket(barrier: ScriptedBarrier) -> None:
    early = barrier.enter()
    barrier.flush()
    late = barrier.enter()
    assert not barrier.flush(), "only one request may be in flight"
    for _ in range(2):  # the network can duplicate the reply
        barrier.confirm(barrier.contexts[0], 0)
        barrier.flush()
    assert (barrier.has_passed(early), barrier.has_passed(late)) == (True, False)
    barrier.confirm(barrier.contexts[1], 0)
    assert barrier.has_passed(late)


@pytest.mark.parametrize("answered", [0, 1])
def test_a_repeated_request_is_answered_by_either_reply(
    barrier: ScriptedBarrier, answered: int
) -> None:
    """Otherwise no read would succeed while each reply takes longer than the retry time."""
    early = barrier.enter()
    barrier.flush()
    late = barrier.enter()
    barrier.ticks.count += RETRY_TICKS - 1
    assert not barrier.flush()
    barrier.ticks.count += 1
    assert barrier.flush()
    barrier.confirm(barrier.contexts[answered], 0)
    assert barrier.has_passed(early)
    assert barrier.has_passed(late) == (answered == 1)


def test_a_new_leader_is_asked_at_once(barrier: ScriptedBarrier) -> None:
    barrier.enter()
    barrier.flush()
    barrier.on_new_leader()
    assert barrier.flush()


def test_the_reply_to_another_node_does_not_count(barrier: ScriptedBarrier) -> None:
    other = ScriptedBarrier(context_prefix=b"other/")
    other.enter()
    other.flush()
    ticket = barrier.enter()
    barrier.flush()
    barrier.confirm(other.contexts[0], 0)
    assert not barrier.has_passed(ticket)


def test_a_reply_without_a_request_does_not_count(barrier: ScriptedBarrier) -> None:
    ticket = barrier.enter()
    barrier.flush()
    barrier.confirm(barrier.contexts[0] + b"\1", 0)
    assert not barrier.has_passed(ticket)


def test_the_oldest_tickets_are_dropped_while_no_quorum_replies(barrier: ScriptedBarrier) -> None:
    tickets = []
    for _ in range(OPEN_TICKETS_MAX + 1):
        tickets.append(barrier.enter())
        barrier.ticks.count += RETRY_TICKS
        barrier.flush()
    barrier.answer(0)
    assert list(map(barrier.has_passed, tickets)) == [False, *[True] * OPEN_TICKETS_MAX]
