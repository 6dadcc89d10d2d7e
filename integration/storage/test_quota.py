"""A full store refuses new data on every replica, and accepts it again after a deletion."""

import re
from collections.abc import Callable

import pytest
from click.testing import CliRunner

from integration.support.node_processes import BOTH_ENGINES, NodeProcesses
from integration.support.replicas import at_node, details, wait_for_same_hash
from metastore import Client, DoNotRetry, MetastoreError, RequestRefused, ops, version
from metastore.cli.main import cli
from metastore.testing import LocalCluster
from metastore.testing.waiting import eventually
from metastore.transport.protocol.operations import Alarm
from metastore.transport.protocol.results import Code

QUOTA_BYTES = 200_000
VALUE = b"x" * 2_000
FULL = "database space exceeded; `metastore doctor` shows what fills the store"


def fill(client: Client) -> int:
    """Writes until the store refuses. Returns the number of stored keys."""
    reported: tuple[int, str] | None = None
    for number in range(1_000):
        try:
            client.put(f"fill/{number:04}", VALUE)
        except RequestRefused as error:
            reported = (error.code, str(error))
            break
    assert reported == (Code.RESOURCE_EXHAUSTED, FULL)
    return number


def check_refusals(client: Client) -> None:
    with pytest.raises(RequestRefused, match=FULL):
        client.put("fill/0000", b"")
    with pytest.raises(RequestRefused, match=FULL):
        client.txn(version("fill/0000") > 0, [ops.get("fill/0000")], [ops.put("other", b"")])
    with pytest.raises(RequestRefused, match=FULL):
        client.lease(60)


def alarms_at(cluster: NodeProcesses, node_id: int) -> tuple[int, ...] | None:
    with at_node(cluster, node_id) as client:
        try:
            return client.admin.alarms(level="local").alarms
        except MetastoreError:
            return None


def wait_for_alarms(cluster: NodeProcesses, expected: tuple[int, ...]) -> None:
    for node_id in cluster.node_ids:
        eventually(
            f"node {node_id} has the alarms {expected}",
            lambda node_id=node_id: (  # type: ignore[misc]
                alarms_at(cluster, node_id) == expected
            ),
        )


def test_a_full_store_refuses_writes_on_every_replica_until_data_is_deleted(
    make_cluster: Callable[..., NodeProcesses],
) -> None:
    cluster = make_cluster(3, ("--quota-bytes", str(QUOTA_BYTES)))
    cluster.start()
    leader = cluster.leader()
    with cluster.client() as client:
        count = fill(client)
        check_refusals(client)
        locking = ["--endpoints", cluster.endpoint(leader), "lock", "clean-up", "--", "true"]
        assert CliRunner().invoke(cli, locking).exit_code == 0
        wait_for_alarms(cluster, (int(Alarm.NOSPACE),))
        wait_for_same_hash(cluster, client.range("fill/", limit=1).revision)

        # The alarm is in the log, so it also applies at the next leader and after a restart.
        cluster.kill(leader)
        cluster.leader(among=cluster.others(leader))
        check_refusals(client)
        cluster.start(leader)
        status = cluster.settle()[leader]
        assert {alarms_at(cluster, n) for n in cluster.node_ids} == {(int(Alarm.NOSPACE),)}
        assert "NOSPACE" in " ".join(status["alarms"])

        # Reads and deletions are still possible.
        assert client.range("fill/", "fill0", count_only=True).count == count
        deleted = client.delete_range("fill/", "fill0")
        assert deleted.deleted == count
        wait_for_alarms(cluster, ())
        written = client.put("fill/again", VALUE)
        eventually(
            "the deleted values are compacted",
            lambda: details(cluster, leader)["store"]["size_bytes"] < QUOTA_BYTES / 2,
        )
        wait_for_same_hash(cluster, written.revision)


@BOTH_ENGINES
def test_a_burst_of_many_times_the_quota_does_not_fill_a_store_with_one_key(
    make_cluster: Callable[..., NodeProcesses],
) -> None:
    cluster = make_cluster(1, ("--quota-bytes", str(QUOTA_BYTES), "--sync", "never"))
    cluster.start()
    with cluster.client() as client:
        for _ in range(50):
            client.put("key", bytes(QUOTA_BYTES // 5))
        assert client.admin.alarms().alarms == ()


def wait_until_status_shows_alarm(client: Client) -> None:
    """`doctor` reads the status, whose details can be a moment older than the store."""
    eventually("the store is full", lambda: any(s.alarms for s in client.admin.status().values()))


def test_doctor_checks_the_queues_of_a_full_store() -> None:
    with LocalCluster(1, settings={"quota_bytes": QUOTA_BYTES}) as cluster:
        client = cluster.client()
        queue = client.queue("mails")
        queue.put("hello")
        message = queue.take()
        assert message is not None
        message.fail(DoNotRetry("no such address"))
        client.put("large", bytes(QUOTA_BYTES))
        wait_until_status_shows_alarm(client)
        found = CliRunner().invoke(cli, ["--endpoints", cluster.endpoints[0], "doctor"])
    assert "NOSPACE" in found.output
    assert re.search("the queue 'mails' has .* dead letter", found.output)


def test_doctor_tells_the_unique_names_of_an_empty_queue_from_messages() -> None:
    with LocalCluster(1, settings={"quota_bytes": QUOTA_BYTES}) as cluster:
        client = cluster.client()
        names = map(str, range(QUOTA_BYTES // 200))
        client.batch(
            [ops.enqueue("mails", "", unique=name, unique_for_s=3600) for name in names],
            return_errors=True,
        )
        client.queue("mails").purge()
        wait_until_status_shows_alarm(client)
        found = CliRunner().invoke(cli, ["--endpoints", cluster.endpoints[0], "doctor"])
    assert re.findall("are used by (.*)", found.output) == ["the unique names of the queue 'mails'"]
    assert "shorten unique_for_s" in found.output


def test_doctor_names_what_fills_the_store() -> None:
    with LocalCluster(1, settings={"quota_bytes": QUOTA_BYTES}) as cluster:
        client = cluster.client()
        results = [ops.put(f"shop/_celery/results/{number}", VALUE) for number in range(60)]
        messages = [ops.enqueue("mails", VALUE)] * 30
        client.txn([], [*results, *messages, ops.put("shop/A", VALUE * 10), ops.put("z", "")])
        wait_until_status_shows_alarm(client)
        found = CliRunner().invoke(cli, ["--endpoints", cluster.endpoints[0], "doctor"])
        listed = CliRunner().invoke(cli, ["--endpoints", cluster.endpoints[0], "queues"])
        assert "the store is full" in listed.output
        (command,) = re.findall(r"run `metastore (.*)`", found.output)
        assert CliRunner().invoke(cli, command).exit_code == 0
        assert not client.range("shop/_celery/", prefix=True).items
    assert re.findall(r"about (.*) are used by (.*)", found.output) == [
        ("122 KiB", "Celery results in 'shop/'"),
        ("65 KiB", "the queue 'mails'"),
        ("20 KiB", "keys that start with 'shop/'"),
    ]
