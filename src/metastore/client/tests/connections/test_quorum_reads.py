"""Which confirmations make a client accept a provisional result. The scenarios of the simulator
test the same code against real nodes."""

from collections.abc import Sequence
from typing import Any

import pytest

from metastore.client import ops
from metastore.client.connections.connection import Connection
from metastore.client.connections.quorum_reads import QuorumReads, Round
from metastore.client.connections.request import PendingRequest
from metastore.transport.protocol.envelope import ProvisionalResults, Quorum, ReadLevel

UNUSED: Any = None
OF_THREE = (Quorum(1, (b"2", b"3")),)
OF_FIVE = (Quorum(2, (b"2", b"3", b"4", b"5")),)
JOINT = (Quorum(1, (b"4", b"5")), Quorum(1, (b"2", b"3")))


def connection() -> Connection:
    return Connection(UNUSED, "tcp://127.0.0.1:1", lambda: 1.0)


@pytest.mark.parametrize("is_leader_first", [True, False])
@pytest.mark.parametrize(
    ("quorums", "fingerprints", "outcome"),
    [
        (OF_THREE, [b"3"], "accepted"),
        (OF_THREE, [b""], "retried"),
        (OF_THREE, [b"of a learner, another term or another store"], "retried"),
        (OF_FIVE, [b"2", b"5"], "accepted"),
        (OF_FIVE, [b"2"], "retried"),
        (OF_FIVE, [b"2", b"2"], "retried"),  # one node at two addresses
        (JOINT, [b"2", b"4"], "accepted"),
        (JOINT, [b"2", b"3"], "retried"),
        (JOINT, [b"4", b"5"], "retried"),
    ],
)
def test_a_result_needs_every_quorum(
    quorums: tuple[Quorum, ...], fingerprints: Sequence[bytes], outcome: str, is_leader_first: bool
) -> None:
    outcomes: list[str] = []
    reads = QuorumReads(
        UNUSED, UNUSED, lambda *_: outcomes.append("accepted"), lambda _: outcomes.append("retried")
    )
    leader, request = connection(), PendingRequest([ops.get("key")], ReadLevel.LINEARIZABLE, 9.0)
    request.round = Round(leader, 1.0)
    leader.queue(1, request)
    followers = [connection() for _ in fingerprints]
    for follower in followers:
        reads._ask(follower, 2, request.round)
    result = ProvisionalResults(1, 1, 1, b"", quorums)

    if is_leader_first:
        reads.on_results(leader, result, 1.0)
    for follower, fingerprint in zip(followers, fingerprints, strict=True):
        assert outcomes == []
        reads.on_confirmation(follower, 2, fingerprint, 1.0)
    if not is_leader_first:
        reads.on_results(leader, result, 1.0)

    assert outcomes == [outcome]
    assert request.needs_barrier is (outcome == "retried")
