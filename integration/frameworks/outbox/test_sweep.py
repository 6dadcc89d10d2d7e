"""Which rows form the next batch, and which rows a refusal holds back."""

import signal
from typing import Any

import pytest

from integration.cluster.test_mixed_versions import TODAY, install
from integration.frameworks.outbox.relays import commit, count_calls, only, outbox, poll, received
from integration.support.node_processes import NodeProcesses
from integration.support.tenants import add_token, client_of
from metastore import Client, InvalidRequest, PermissionDenied, RequestRefused, WrongVersion
from metastore.client.process.coroutine_runner import run
from metastore.integrations.sqlalchemy import pacing
from metastore.testing import LocalCluster
from metastore.testing.waiting import eventually


def test_an_edited_row_holds_back_only_its_queue(metastore_store: Client, engine: Any) -> None:
    commit(engine, "a", "b", "c")
    commit(engine, "other", queue="reports")
    edit = outbox.table.update().where(outbox.table.c.id == 2)
    for options in ("", "null", "[1]", '{"priority": 999}', '{"colour": 1}', '{"at": "soon"}'):
        with engine.begin() as connection:
            connection.execute(edit.values(options=options))
        with pytest.raises(InvalidRequest, match=r"row 2 .* 'mails'"):
            outbox.flush(metastore_store, engine)
    assert (received(metastore_store), received(metastore_store, "reports")) == (["a"], ["other"])
    with engine.begin() as connection:
        connection.execute(edit.values(options="{}"))
    outbox.flush(metastore_store, engine)
    assert received(metastore_store) == ["b", "c"]


def test_a_relay_reads_each_large_message_once(metastore_store, engine):
    commit(engine, *(values := [letter * 400_000 for letter in "abcde"]))
    with count_calls(mover := outbox._mover(metastore_store, engine), "move") as move:
        run(pacing.flush(mover))
    batches = [len(call.args[0]) for call in move.call_args_list]
    assert (batches, received(metastore_store) == values) == ([2, 2, 1], True)


def test_a_name_that_sorts_before_the_empty_text_is_served(metastore_store, engine):
    commit(engine, "a", queue="\tq")  # MariaDB pads the shorter text with spaces
    outbox.flush(metastore_store, engine)
    assert received(metastore_store, "\tq") == ["a"]


@only("postgresql")
def test_a_late_commit_of_an_early_row_arrives(metastore_store, engine):
    with outbox.relay(metastore_store, engine), engine.begin() as late:
        outbox.put(late, "mails", "late")
        commit(engine, "early")
        assert eventually("a message", lambda: received(metastore_store)) == ["early"]
        late.commit()
        assert eventually("a message", lambda: received(metastore_store)) == ["late"]


def test_the_backlog_of_one_queue_delays_no_other(metastore_store, engine):
    commit(engine, *["news"] * 300, queue="bulk")
    commit(engine, "new password")
    mails = metastore_store.queue("mails")
    poll(metastore_store, engine, lambda: mails.count() > 0)
    assert (len(received(metastore_store, "bulk")), mails.count()) == (64, 1)


@only("sqlite")
def test_a_queue_that_the_token_may_not_write_holds_back_no_other(engine, caplog):
    with LocalCluster(1, secret=True) as cluster, cluster.client() as operator:
        prefixes = ["_outbox/", "_elections/outbox/", "_queues/mails/"]
        with client_of(cluster, add_token(operator, "relay", write=prefixes)) as store:
            commit(engine, "secret", queue="audit")
            commit(engine, "a", "b")
            with pytest.raises(PermissionDenied, match=r"row 1 .* 'audit'"):
                outbox.flush(store, engine)
            assert received(operator) == ["a", "b"]
            with outbox.relay(store, engine):
                commit(engine, "c")
                assert eventually("a message", lambda: received(operator)) == ["c"]
                eventually("a log line", lambda: "outbox relay failed" in caplog.text)
        outbox.flush(operator, engine)
        assert received(operator, "audit") == ["secret"]


@only("sqlite")
def test_a_full_store_is_asked_once_for_all_queues(engine):
    for number in range(200):
        commit(engine, "a", queue=f"tenant{number}")
    with LocalCluster(1, settings={"quota_bytes": "1MiB"}) as cluster, cluster.client() as store:
        store.put("large", "x" * 1_200_000)
        eventually("the store is full", store.admin.alarms)
        with (
            count_calls(mover := outbox._mover(store, engine), "transact") as transact,
            pytest.raises(RequestRefused, match="accepts no message of metastore_outbox"),
        ):
            run(pacing.flush(mover))
        assert transact.call_count == 1
        store.delete("large")
        eventually("the store has space", lambda: not store.admin.alarms())
        outbox.flush(store, engine)
        assert received(store, "tenant199") == ["a"]


@only("sqlite")
def test_batches_shrink_to_the_limit_of_a_node(engine):
    commit(engine, *(values := [str(number) for number in range(100)]))
    with LocalCluster(1, settings={"txn_operations_max": 16}) as cluster, cluster.client() as store:
        outbox.flush(store, engine)
        assert received(store) == values


@pytest.fixture
def cluster(tmp_path):
    yield (made := NodeProcesses(tmp_path, 3, (), "memory"))
    made.end()


@only("sqlite")
def test_a_message_that_needs_an_upgrade_holds_back_only_its_queue(engine, cluster, caplog):
    old = 3
    install(cluster, ("--change", "first cluster version"), old)  # which has no groups
    cluster.start()
    cluster.leader()  # a new cluster needs all its nodes
    cluster.settle()
    commit(engine, "grouped", queue="index", group="17")
    commit(engine, "behind it", queue="index")
    commit(engine, "a", "b")
    with cluster.client(timeout_s=60) as store, cluster.client(timeout_s=2) as impatient:
        cluster.signal(signal.SIGTERM, old)  # so that it does not lead
        cluster.wait_until_gone(old)
        store.put("a leader", "is elected")
        with pytest.raises(WrongVersion, match=r"row 1 .* 'index'.* cluster version 2"):
            outbox.flush(impatient, engine)
        assert received(store) == ["a", "b"]
        with outbox.relay(store, engine):
            eventually("a log line", lambda: "holds back 'index'" in caplog.text)
            commit(engine, "c")
            assert eventually("a message", lambda: received(store)) == ["c"]
        assert received(store, "index") == []

        def upgrade_and_sleep(seconds):
            if old not in started:
                started.append(old)
                cluster.start(old)
            return sleep(seconds)

        install(cluster, TODAY, old)
        mover, started = outbox._mover(store, engine), []
        sleep, mover.backend.sleep = mover.backend.sleep, upgrade_and_sleep
        run(pacing.flush(mover))
        assert received(store, "index") == ["grouped", "behind it"]
