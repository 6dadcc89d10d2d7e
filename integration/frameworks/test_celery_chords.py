"""Chords in the result backend of Celery. The tests report finished tasks as a worker does."""

from collections.abc import Iterator
from typing import Any

import pytest
from celery import Celery, states
from celery.app.task import Context
from celery.exceptions import ChordError

from metastore import Client, ops
from metastore.client.requests.paging import PAGE_KEYS_FIRST
from metastore.integrations.celery import chords
from metastore.testing import LocalCluster
from metastore.transport.protocol.operations import DeleteRange, Range, Txn, with_nested

CHORDS = "_celery/chords/"


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalCluster]:
    with LocalCluster(1) as made:
        yield made


@pytest.fixture
def app(cluster: LocalCluster) -> Iterator[Celery]:
    with Celery(broker="metastore://", backend="metastore://", set_as_current=False) as made:
        made.conf.broker_transport_options = {"secret_url": cluster.endpoints[0]}
        made.backend.store.delete("_", prefix=True)
        yield made


def finish(app: Celery, *indexes: int, error: Exception | None = None, result: str = "") -> None:
    for index in indexes:
        body = app.signature("total", task_id="body")
        request = Context(id=f"task{index}", group="group", group_index=index, chord=body)
        state = states.FAILURE if error else states.SUCCESS
        app.backend.on_chord_part_return(request, state, error or result or index)


def bodies(app: Celery) -> list[object]:
    """Takes the bodies that were sent, and returns their arguments."""
    with app.connection() as connection:
        messages = iter(lambda: connection.default_channel.basic_get("celery", no_ack=True), None)
        return [message.payload[0][0] for message in messages]


def keys_of(app: Celery) -> list[bytes]:
    return [item.key for item in app.backend.store.range(CHORDS, prefix=True)]


def record_operations(store: Client, monkeypatch: pytest.MonkeyPatch) -> list[Any]:
    """Returns a list that receives all operations of the client, including the nested ones."""
    sent: list[Any] = []
    do = store._do

    def record(operations: Any, *arguments: Any, **options: Any) -> Any:
        sent.extend(with_nested(operations))
        return do(operations, *arguments, **options)

    monkeypatch.setattr(store, "_do", record)
    return sent


def test_a_task_that_runs_twice_counts_once(app: Celery) -> None:
    app.backend.set_chord_size("group", 2)
    finish(app, 1, 1)
    assert bodies(app) == []
    finish(app, 0)
    assert (bodies(app), keys_of(app)) == ([[0, 1]], [])
    finish(app, 0)
    assert (bodies(app), app.AsyncResult("body").state) == ([], states.PENDING)


def test_one_result_can_take_the_whole_limit_of_the_arguments(app: Celery) -> None:
    result = "x" * int(1.1 * (1 << 20))
    app.backend.set_chord_size("group", 2)
    finish(app, 0, result=result)
    finish(app, 1)
    assert bodies(app) == [[result, 1]]


def test_a_result_above_the_limit_of_the_arguments_fails_the_chord(app: Celery) -> None:
    app.backend.set_chord_size("group", 1)
    finish(app, 0, result="x" * 1_400_000)
    with pytest.raises(ChordError, match="InvalidRequest"):
        app.AsyncResult("body").get(0)


def test_finishing_a_task_reads_only_single_keys(
    app: Celery, monkeypatch: pytest.MonkeyPatch
) -> None:
    app.backend.set_chord_size("group", 3)
    sent = record_operations(app.backend.store, monkeypatch)
    finish(app, 0, 1)
    reads = [one for one in sent if isinstance(one, Range)]
    comparisons = [each for one in sent if isinstance(one, Txn) for each in one.compares]
    assert reads
    assert [one for one in (*reads, *comparisons) if one.range_end] == []


def test_a_large_chord_is_deleted_in_several_requests(
    app: Celery, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(chords, "KEYS_PER_DELETE", 10)
    app.backend.set_chord_size("group2", 1)
    app.backend.set_chord_size("group", 35)
    sent = record_operations(app.backend.store, monkeypatch)
    finish(app, *reversed(range(35)))
    assert sum(isinstance(one, DeleteRange) for one in sent) == 4
    assert (bodies(app), keys_of(app)) == ([[*range(35)]], [b"_celery/chords/group2/counts/size"])


@pytest.mark.parametrize("is_deleted", [False, True])
def test_a_chord_is_read_although_the_history_is_compacted_between_its_pages(
    app: Celery, monkeypatch: pytest.MonkeyPatch, is_deleted: bool
) -> None:
    store, count = app.backend.store, 3 * PAGE_KEYS_FIRST
    chord, scan = chords.Chord(store, b"_chord/"), store.scan
    parts = [b"%d" % number for number in range(count)]
    for part in parts:
        chord.add_part(part.decode(), part, 0)

    def scan_with_compactions(*arguments: Any, **options: Any) -> Iterator[Any]:
        for number, item in enumerate(scan(*arguments, **options)):
            if not number:
                if is_deleted:
                    chord.delete()
                store.admin.compact(store.put("_other", "").revision)
            yield item

    monkeypatch.setattr(store, "scan", scan_with_compactions)
    whole = (chords.Counts(finished=count), parts)
    assert chord.read() == ((chords.Counts(), []) if is_deleted else whole)


def test_a_chord_waits_for_its_size_and_for_added_tasks(app: Celery) -> None:
    for _ in range(2):
        app.backend.add_to_chord("group", app.AsyncResult("task2"))
    finish(app, 0)
    app.backend.set_chord_size("group", 2)
    finish(app, 1)
    assert bodies(app) == []
    finish(app, 2)
    assert (bodies(app), keys_of(app)) == ([[0, 1, 2]], [])


def test_a_failed_task_fails_the_chord_at_its_end(app: Celery) -> None:
    app.backend.set_chord_size("group", 2)
    finish(app, 0, error=KeyError("a"))
    finish(app, 1)
    with pytest.raises(ChordError, match="task0 raised KeyError"):
        app.AsyncResult("body").get(0)
    assert (bodies(app), keys_of(app)) == ([], [])


def test_a_second_run_sends_the_body_if_the_last_worker_was_killed(
    app: Celery, monkeypatch: pytest.MonkeyPatch
) -> None:
    def kill(*_: object) -> None:
        raise SystemExit

    app.backend.set_chord_size("group", 2)
    with monkeypatch.context() as patch:
        patch.setattr(chords.Chord, "read", kill)
        with pytest.raises(SystemExit):
            finish(app, 0, 1)
    finish(app, 1)
    assert bodies(app) == [[0, 1]]


def test_a_worker_that_finds_a_partly_deleted_chord_leaves_its_body_alone(
    app: Celery, monkeypatch: pytest.MonkeyPatch
) -> None:
    def read_late(chord: chords.Chord) -> object:
        app.backend.store.delete_range(CHORDS, f"{CHORDS}group/parts/task1")
        return read(chord)

    read = chords.Chord.read
    monkeypatch.setattr(chords.Chord, "read", read_late)
    app.backend.set_chord_size("group", 2)
    finish(app, 0, 1)
    assert (bodies(app), app.AsyncResult("body").state) == ([], states.PENDING)


@pytest.mark.parametrize("expired", ["part", "structure"])
def test_a_chord_that_outlives_its_results_fails(app: Celery, expired: str) -> None:
    store = app.backend.store
    app.backend.set_chord_size("group", 2)
    app.backend.add_to_chord("group", app.AsyncResult("task2"))
    if expired == "part":
        finish(app, 0)
    else:
        app.backend.apply_chord(("group", [app.GroupResult("inner", [])]), None)
    old_leases = {item.lease for item in store.range(CHORDS, prefix=True)}
    app.conf.result_chord_expires = 3600  # selects another lease, as a later period does
    finish(app, 1)
    store.batch([ops.lease_revoke(lease) for lease in old_leases])
    assert all(item.lease for item in store.range(CHORDS, prefix=True))
    finish(app, *([2] if expired == "part" else [0, 2]))
    with pytest.raises(ChordError, match="increase result_chord_expires"):
        app.AsyncResult("body").get(0)
    assert (bodies(app), keys_of(app)) == ([], [])
