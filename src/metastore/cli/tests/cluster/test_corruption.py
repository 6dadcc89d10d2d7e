"""Corrupt replicas: the client uses another replica, or raises an error with the reason."""

import asyncio
import json
import threading
from collections.abc import Callable
from typing import Any

import pytest
from click.testing import Result

from metastore import (
    Client,
    ClusterCorrupt,
    ReplicaCorrupt,
    Unavailable,
    aio,
)
from metastore.client.connections.discovery import QUARANTINED_S, Discovery
from metastore.client.errors import WrongVersion
from metastore.client.results import ReplicaCheck, ReplicaState, decode_result
from metastore.client.tests.fake_node import ARRIVES_S, WAIT_S
from metastore.transport.protocol.envelope import MemberAddresses
from metastore.transport.protocol.member_ops import CheckReplicas
from metastore.transport.protocol.operations import (
    Alarm,
    AlarmChange,
    ListAlarms,
    Put,
    Unquarantine,
)
from metastore.transport.protocol.results import AlarmsOk, Code, StoreOk

type Run = Callable[..., Result]
ONE, OTHER = b"\x01" * 16, b"\x02" * 16


def both(cluster: Any, **options: Any) -> Client:
    return Client([cluster[1].address, cluster[2].address], **options)


def test_reads_avoid_a_replica_that_reported_corruption(make_cluster: Any) -> None:
    cluster = make_cluster(2, leader_id=2)
    cluster[1].default_act = "corrupt"
    with both(cluster) as client:
        client.put("k", "v")
        for _ in range(5):
            assert client.get("k", level="local").value == b"v"
    assert len(cluster[1].requests) == 1


def test_a_write_goes_to_the_next_leader_after_the_leader_reported_corruption(
    make_cluster: Any,
) -> None:
    cluster = make_cluster(2, leader_id=1)
    cluster[1].default_act = "corrupt"
    with both(cluster, timeout_s=WAIT_S) as client:
        writer = threading.Thread(target=lambda: client.put("k", "v"))
        writer.start()
        cluster[1].wait_for(lambda: len(cluster[1].requests) > 0)
        cluster.leader_id = 2
        writer.join()
    assert [type(operations[0]) for _, operations in cluster[2].requests] == [Put]
    assert [type(operation) for operation in cluster.applied] == [Put]


def test_a_read_raises_replica_corrupt_if_no_other_replica_can_serve_the_read(
    make_cluster: Any,
) -> None:
    cluster = make_cluster(1, leader_id=1)
    cluster[1].default_act = "corrupt"
    with Client(cluster[1].address) as client:
        with pytest.raises(ReplicaCorrupt, match="so it says"):
            client.get("k", timeout_s=ARRIVES_S)
        with pytest.raises(Unavailable, match="not served in time"):
            client.put("k", "v", timeout_s=ARRIVES_S)
    assert cluster.applied == []


def test_a_pinned_client_raises_replica_corrupt_for_reads_and_writes(make_cluster: Any) -> None:
    cluster = make_cluster(2, leader_id=1)
    cluster[1].default_act = "corrupt"
    with Client(cluster[1].address, is_pinned=True, timeout_s=20) as client:
        with pytest.raises(ReplicaCorrupt, match="so it says"):
            client.get("k", level="local")
        with pytest.raises(ReplicaCorrupt, match="so it says"):
            client.put("k", "v")


def test_a_corrupt_replica_is_tried_again_after_a_pause() -> None:
    discovery = Discovery(["tcp://n1:1"], is_pinned=False)
    members = [MemberAddresses(1, "tcp://n1:1", ""), MemberAddresses(2, "tcp://n2:1", "")]
    discovery.on_welcome("tcp://n1:1", 5, 1, 1, members)
    discovery.on_quarantined("tcp://n1:1", "it differs", 100.0)
    assert not discovery.holds_data("tcp://n1:1", 100.0)
    assert discovery.holds_data("tcp://n2:1", 100.0)
    assert discovery.holds_data("tcp://n1:1", 100.0 + QUARANTINED_S)
    assert discovery.leader_id == 0, "the client must forget a quarantined leader"
    assert discovery.reason == "it differs"


def test_a_write_to_a_corrupt_cluster_raises_cluster_corrupt(
    cluster: Any,
) -> None:
    cluster.answers[Put] = [int(Code.DATA_LOSS), "CORRUPT_CLUSTER"]
    with (
        Client(cluster.leader.address) as client,
        pytest.raises(ClusterCorrupt, match="corrupt cluster") as caught,
    ):
        client.put("k", "v")
    assert caught.value.code == Code.DATA_LOSS


def alarmed(cluster: Any, *alarms: int, quarantined: Any = ()) -> list[Any]:
    """Sets the alarms of the cluster. Returns a list that records how they are cleared."""
    cleared: list[Any] = []

    def clear(operation: Any) -> Any:
        cleared.append(operation)
        return StoreOk(5)

    cluster.answers[ListAlarms] = AlarmsOk(5, alarms, tuple(quarantined))
    cluster.answers[AlarmChange] = cluster.answers[Unquarantine] = clear
    return cleared


def test_alarms_and_quarantined_replicas_are_listed_and_cleared_together(cluster: Any) -> None:
    cleared = alarmed(cluster, 1, 2, quarantined=((3, 33), (3, 34), (2, 22)))
    with Client(cluster.leader.address) as client:
        assert client.admin.alarms().alarms == (1, 2)
        assert client.admin.alarms().quarantined == ((3, 33), (3, 34), (2, 22))
        assert client.admin.disarm().alarms == (1, 2)
    expected = [
        AlarmChange(1, False),
        AlarmChange(2, False),
        Unquarantine(2),
        Unquarantine(3),
    ]
    assert cleared == expected
    alarmed(cluster)
    before = len(cluster.leader.requests)
    with Client(cluster.leader.address) as client:
        assert client.admin.disarm().quarantined == ()
    assert len(cluster.leader.requests) == before + 1, "without alarms, one request must be enough"


def compared(cluster: Any, *rows: tuple[int, str, bytes]) -> None:
    cluster.answers[CheckReplicas] = [0, 1, 40, [list(row) for row in rows]]


def test_a_replica_check_is_repeated_until_the_leader_answers(make_cluster: Any) -> None:
    cluster = make_cluster(2, leader_id=1)
    compared(cluster, (1, "agrees", ONE), (2, "differs", OTHER))
    cluster[1].script.extend(["unavailable", "not_leader", "serve_and_hang_up"])
    with both(cluster) as client:
        assert client.admin.check_replicas() == ReplicaCheck(
            1, 40, (ReplicaState(1, "agrees", ONE), ReplicaState(2, "differs", OTHER))
        )


def test_the_asyncio_client_supports_replica_checks_and_alarms(make_cluster: Any) -> None:
    cluster = make_cluster(1, leader_id=1)
    compared(cluster, (1, "agrees", ONE))
    cleared = alarmed(cluster, quarantined=((3, 33),))

    async def main() -> None:
        async with aio.Client(cluster[1].address) as client:
            assert (await client.admin.check_replicas()).is_alike
            assert (await client.admin.alarms()).quarantined == ((3, 33),)
            assert (await client.admin.alarms()).alarms == ()
            await client.admin.disarm()

    asyncio.run(main())
    assert cleared == [Unquarantine(3)]


@pytest.mark.parametrize(
    "result",
    [
        (0, 1, 40),
        (0, 1, 40, ((1, "agrees"),)),
        (0, 1, 40, ((1, "agrees", "text"),)),
        (0, 1, 40, (7,)),
    ],
)
def test_a_malformed_replica_check_result_is_refused(result: Any) -> None:
    with pytest.raises(WrongVersion):
        decode_result(CheckReplicas(), result)


# The command `metastore check`


def test_the_check_command_reports_equal_replicas(cluster: Any, run: Run) -> None:
    compared(cluster, (1, "agrees", ONE), (2, "agrees", ONE))
    shown = run("check")
    assert shown.exit_code == 0
    assert shown.stdout.splitlines() == [
        f"node 1  agrees     {ONE.hex()}",
        f"node 2  agrees     {ONE.hex()}",
        "the replicas that responded have the same data as of index 40",
    ]
    assert shown.stderr == ""


def test_the_check_command_names_differing_replicas_and_how_to_replace_them(
    cluster: Any, run: Run
) -> None:
    compared(cluster, (1, "agrees", ONE), (2, "differs", OTHER), (3, "differs", bytes(16)))
    shown = run("check")
    assert shown.exit_code == 1
    assert shown.stdout.splitlines()[2] == "node 3  differs"
    assert shown.stderr.splitlines() == [
        "metastore: node 2 differs from the majority and no longer serves clients; stop it, and "
        "restart it with a new data_dir",
        "metastore: node 3 cannot read its data and no longer serves clients; "
        "stop it, and restart it with a new data_dir",
    ]


def test_the_check_command_reports_that_no_majority_agrees(cluster: Any, run: Run) -> None:
    compared(cluster, (1, "undecided", ONE), (2, "undecided", OTHER))
    shown = run("check")
    assert shown.exit_code == 1
    assert "no majority has the same data" in shown.stderr
    assert "metastore check --disarm" in shown.stderr.replace("\n", " ")


def test_the_check_command_exits_with_3_if_a_replica_does_not_answer(
    cluster: Any, run: Run
) -> None:
    compared(cluster, (1, "agrees", ONE), (2, "silent", b""))
    shown = run("check")
    assert shown.exit_code == 3
    assert "node 2  silent\n" in shown.stdout


def test_the_check_command_prints_the_comparison_as_json(cluster: Any, run: Run) -> None:
    compared(cluster, (1, "agrees", ONE), (2, "silent", b""))
    shown = run("check", "-o", "json")
    assert json.loads(shown.stdout) == {
        "index": 40,
        "replicas": [
            {"node_id": 1, "verdict": "agrees", "digest": ONE.hex()},
            {"node_id": 2, "verdict": "silent", "digest": ""},
        ],
    }


def test_the_check_command_clears_alarms_and_lets_quarantined_replicas_serve_again(
    cluster: Any, run: Run
) -> None:
    alarmed(cluster, int(Alarm.CORRUPT), int(Alarm.NOSPACE), quarantined=((3, 33),))
    assert run("check", "--disarm").stdout.splitlines() == [
        "cleared the alarm CORRUPT",
        "cleared the alarm NOSPACE",
        "node 3 may serve clients again, unless the next check finds a difference",
    ]
    alarmed(cluster)
    assert run("check", "--disarm").stdout == "there are no alarms\n"
