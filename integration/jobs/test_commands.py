"""The findings and the actions of `metastore jobs`, `queues` and `doctor`, with a real node."""

import asyncio
import json
from collections.abc import Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

import metastore
from integration.jobs.job_runs import Runs
from integration.support.tenants import add_token, url_of
from metastore import Client, aio
from metastore.activity.jobs import Record
from metastore.activity.queues import NO_RESULT
from metastore.cli import bulk
from metastore.cli.main import cli
from metastore.testing import LocalCluster
from metastore.testing.waiting import eventually
from metastore.transport.protocol.operations import Claim

YEARLY = "0 0 1 1 *"


def command(node: LocalCluster, *arguments: str, code: int = 0) -> Result:
    result = CliRunner().invoke(cli, ["--endpoints", node.endpoints[0], *arguments])
    assert result.exit_code == code, result.output
    return result


@pytest.mark.smoke
def test_an_operator_finds_a_failing_job_and_acts_on_it(node: LocalCluster, first: Client) -> None:
    def digest() -> None:
        raise ConnectionError("no mail server\x1b")

    shop = first.namespace("shop/")
    periodic, job = shop.every(YEARLY, digest), shop.job("digest")
    eventually("the job is stored", job.info)
    assert "will run now" in command(node, "jobs", "shop/digest", "--run-now").stdout
    eventually("it has failed", lambda: job.info().failures)
    finding = "the job 'shop/digest' has failed (ConnectionError: no mail server\\x1b)"
    assert finding in command(node, "jobs", code=1).stderr
    assert finding in command(node, "doctor", code=1).stdout
    assert 'raise ConnectionError("no' in command(node, "jobs", "shop/digest", code=1).stdout

    command(node, "jobs", "--namespace", "shop/", "digest", "--pause")
    shown = json.loads(command(node, "jobs", "shop/digest", "-o", "json").stdout)
    assert (shown["state"], shown["findings"], len(shown["runs"])) == ("paused", [], 1)
    assert (
        "still declares the job" in command(node, "jobs", "shop/digest", "--remove", code=1).stderr
    )
    periodic.stop()
    command(node, "jobs", "shop/digest", "--resume")
    assert "has no process" in command(node, "jobs", code=1).stderr
    command(node, "jobs", "shop/digest", "--remove")
    assert "there is no job 'shop/digest'" in command(node, "jobs", "shop/digest", code=1).stderr
    assert not first.range("", prefix=True)


def test_a_job_of_once_runs_again_after_its_removal(node: LocalCluster, first: Client) -> None:
    async def remove() -> None:
        async with aio.Client(node.endpoints) as client:
            assert [job.state for job in (await client.activity()).jobs] == ["done"]
            await client.job("migration").remove()

    assert first.once("migration", Runs())
    asyncio.run(remove())
    assert first.once("migration", Runs())


@pytest.mark.smoke
def test_dead_letters_are_shown_requeued_and_discarded(node: LocalCluster, first: Client) -> None:
    queue = first.namespace("shop/").queue("mails", max_attempts=1)
    for name in ("ann", "bob", "eve"):
        queue.put(name)
        with pytest.raises(KeyError), queue.take():
            raise KeyError(name)
    listed = command(node, "queues", code=1)
    assert listed.stdout.splitlines()[1].split() == [
        "shop/mails",
        "0",
        "0",
        "0",
        "0",
        "3",
        "-",
        "0",
        "active",
    ]
    assert "has 3 dead letters" in listed.stderr
    assert command(node, "queues", "shop/mails", code=1).stdout.count("raise KeyError(name)") == 1
    shown = json.loads(command(node, "queues", "shop/mails", "-o", "json", code=1).stdout)
    bob = shown["dead_letters"][1]["id"]
    assert isinstance(bob, str)  # jq would round the large ids of a restored store

    command(node, "queues", "shop/mails", "--discard", "bob", code=2)
    command(node, "queues", "shop/mails", "--discard", bob)
    command(node, "queues", "shop/mails", "--requeue", bob, code=1)
    assert "requeued 2" in command(node, "queues", "shop/mails", "--requeue", "all").stdout
    command(node, "queues")
    for name in ("ann", "eve"):
        with queue.take() as message:
            assert (message.text, message.attempts) == (name, 1)
    assert not first.range("", prefix=True)


def test_a_task_of_celery_is_shown_with_its_name_and_its_whole_id(
    node: LocalCluster, first: Client
) -> None:
    queue, task_id = first.queue("celery"), "7" * 36
    queue.put(json={"task": "shop.tasks.ship_the_order", "task_id": task_id, "body": "W1td"})
    with queue.take():
        shown = command(node, "queues", "celery").stdout
    assert (f"shop.tasks.ship_the_order {task_id}" in shown, "W1td" in shown) == (True, False)


def test_a_consumer_is_shown_with_the_messages_that_it_will_retry(
    node: LocalCluster, first: Client
) -> None:
    def send(message: object) -> None:
        raise ConnectionError("no mail server")

    queue = first.queue("mails", retry_delay_s=600)
    queue.put("ann")
    with queue.consume(send, concurrency=3):
        eventually("it has failed", lambda: "no mail" in command(node, "queues", "mails").stdout)
        shown = json.loads(command(node, "queues", "mails", "-o", "json").stdout)
        assert "no lock" in command(node, "locks").stderr
    (consumer,), (retried,) = shown["consumers"], shown["retried_messages"]
    assert (consumer["concurrency"], shown["delayed_count"], retried["body"]) == (3, 1, "ann")


def test_a_group_is_shown_with_the_messages_behind_its_first(
    node: LocalCluster, first: Client
) -> None:
    queue = first.queue("mails", retry_delay_s=600)
    ids = [queue.put("", group=group) for group in ("ann\x1b", "bob", "ann\x1b", "ann\x1b")]
    queue.take().fail("no mail server")
    with queue.take():
        shown = [line.split() for line in command(node, "queues", "mails").stdout.splitlines()]
    assert ["blocked", "2"] in shown
    assert {(ids[0], "ann\\x1b", "2"), (ids[1], "bob", "0")} <= {tuple(row[:3]) for row in shown}
    listed = command(node, "queues", "mails", "--state", "blocked", "-o", "json").stdout
    assert [json.loads(line)["id"] for line in listed.splitlines()] == ids[2:]
    assert "2 blocked" in command(node, "queues", "mails", "--purge", code=2).stderr


def test_a_queue_that_has_only_names_can_be_purged(node: LocalCluster, first: Client) -> None:
    first.queue("mails").put("", unique="a", unique_for_s=0.01)
    first.queue("mails").take().done()

    def is_purged() -> bool:
        command(node, "queues", "mails", "--purge", "--yes")
        return not first.range("", prefix=True)

    eventually("the name is deleted", is_purged)


def test_a_load_can_be_repeated_but_overwrites_no_other_messages_of_a_group(
    node: LocalCluster, first: Client, tmp_path: Path
) -> None:
    first.queue("mails").put("1", group="ann")
    (tmp_path / "keys").write_text(command(node, "dump").stdout)
    command(node, "load", str(tmp_path / "keys"))
    first.queue("mails").put("2", group="ann")
    before = first.range("", prefix=True).items
    assert "drain or purge" in command(node, "load", str(tmp_path / "keys"), code=1).stderr
    assert first.range("", prefix=True).items == before


def test_a_load_does_not_take_another_key_for_a_tag(
    node: LocalCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delattr("metastore.cli.bulk.Requeue")  # it needs cluster version 2
    keys = ("https://example.com/#attributes/python", f"_queues/a/#attributes/{'0' * 20}")
    (tmp_path / "keys").write_text("".join(f'{{"key": "{key}", "value": ""}}\n' for key in keys))
    command(node, "load", str(tmp_path / "keys"))


def test_a_group_continues_in_the_store_that_has_loaded_it(
    node: LocalCluster, first: Client, tmp_path: Path
) -> None:
    for text in "12":
        first.queue("mails").put(text, group="ann")
    (tmp_path / "keys").write_text(command(node, "dump").stdout)
    with LocalCluster(1) as other:
        command(other, "load", str(tmp_path / "keys"))
        queue = other.client().queue("mails")
        queue.take().done()
        assert [message.text for message in queue.messages("ready")] == ["2"]


def test_a_load_fails_if_a_producer_changes_a_half_loaded_group(
    node: LocalCluster, first: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    def batches() -> Iterator[bulk.LineBatch]:
        group, *others = bulk.read_batches(lines)
        yield group
        eventually("the group is stored", lambda: first.range("_queues/", prefix=True))
        queue.put("new", group="ann")
        yield from others

    monkeypatch.setattr(bulk, "BATCH_KEYS_MAX", 1)
    queue = first.queue("mails")
    for text in "12":
        queue.put(text, group="ann")
    lines = command(node, "dump").stdout_bytes.splitlines()
    queue.purge()
    with pytest.raises(bulk.LoadFailed, match="during the load"):
        bulk.Loader(first, lambda _: None, 60).load(batches())


def test_a_taken_message_is_shown_with_its_process(node: LocalCluster, first: Client) -> None:
    queue = first.queue("mails", retry_delay_s=0)
    queue.put("ann")
    queue.take().fail("no mail server")
    with queue.consume(lambda message: message.stop.wait(), time_limit_s=7200):
        eventually("it is taken", lambda: first.range("_queues/mails/#taken/", prefix=True))
        shown = json.loads(command(node, "queues", "mails", "-o", "json").stdout)
        table = command(node, "queues", "mails").stdout
    (consumer,), (taken,) = shown["consumers"], shown["taken_messages"]
    assert (taken["body"], taken["attempts"], shown["retried_messages"]) == ("ann", 2, [])
    assert (taken["claim"]["pid"], consumer["late_after_s"]) == (consumer["pid"], 7500)
    assert f":{consumer['pid']}" in table.partition("taken message")[2]


def test_a_crash_is_shown_before_another_worker_has_recorded_it(
    node: LocalCluster, first: Client
) -> None:
    def shown(kind: str) -> list[tuple[int, str]]:
        listed = json.loads(command(node, "queues", "mails", "-o", "json").stdout)
        return [(one["attempts"], one["reason"]) for one in listed[kind]]

    queue, lease = first.queue("mails"), first.lease(60)
    queue.put("ann")
    first.batch([Claim(b"_queues/mails/#", 1, lease.id, None)])
    assert (shown("taken_messages"), "retry" in command(node, "queues").stdout) == (
        [(1, "")],
        False,
    )
    lease.revoke()
    assert f"waiting for a retry: {NO_RESULT}" in command(node, "queues").stdout
    assert shown("retried_messages") == [(1, NO_RESULT)]
    with queue.take() as message:
        assert (shown("taken_messages"), shown("retried_messages")) == ([(2, NO_RESULT)], [])
        message.fail(metastore.DoNotRetry("HTTP 400"))
    assert "DoNotRetry: HTTP 400" in command(node, "queues", "mails", code=1).stdout


def test_an_action_needs_the_permission_to_write_the_job() -> None:
    with LocalCluster(1, secret=True) as cluster, cluster.client() as operator:
        operator.put("shop/_jobs/every/digest", Record(writer=1, schedule="every 60 s").encode())
        for right, code, state in (("read", 1, "stopped"), ("write", 0, "paused")):
            token = add_token(operator, right, **{"read": "shop/_jobs/", right: "shop/_jobs/"})
            environment = {"METASTORE_URL": url_of(cluster, token)}
            done = CliRunner().invoke(cli, ["jobs", "shop/digest", "--pause"], env=environment)
            assert (done.exit_code, "may not write" in done.stderr) == (code, bool(code))
            listed = CliRunner().invoke(cli, ["jobs", "--namespace", "shop/"], env=environment)
            assert state in listed.stdout


def test_a_command_without_a_node_points_to_the_folder_beside_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("metastore.cli.addresses.DEFAULT_ADDRESS", "127.0.0.1:1")
    metastore.open("data").close()
    CliRunner().invoke(cli, ["--dir", "data", "stop"])
    for arguments, is_hinted in (([], True), (["--endpoints", "127.0.0.1:1"], False)):
        for name in ("jobs", "status"):
            done = CliRunner().invoke(cli, [*arguments, "--timeout", "0.2", name])
            assert (done.exit_code, "--dir data" in done.output) == (3, is_hinted), done.output
