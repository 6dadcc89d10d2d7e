"""The records of simulated clients are converted to a history."""

from pathlib import Path

import pytest

from metastore import create_revision, mod_revision, value, version
from metastore.client import ops
from metastore.client.connections.connection import PendingRequest as ClientCall
from metastore.client.errors import OutcomeUnknown, Unavailable
from metastore.client.results import DeleteResult, KeyValue, PutResult, RangeResult, TxnResult
from metastore.testing.histories.calls import (
    Call,
    Compare,
    Delete,
    Existed,
    Found,
    Get,
    Item,
    Put,
    Relation,
    Result,
    Target,
    Txn,
)
from metastore.testing.histories.history import Change, Outcome
from metastore.testing.simulator.clients.agent import answer_of
from metastore.testing.simulator.clients.load import Load, LoadOptions
from metastore.testing.simulator.clients.records import (
    Drawn,
    Records,
    call_of,
    change_of,
    result_of,
    watch_of,
)
from metastore.testing.simulator.clients.watcher import WatchRecord
from metastore.testing.simulator.simulation import Simulation
from metastore.testing.tests.simulator.single_nodes import SingleNodes
from metastore.transport.protocol.envelope import ReadLevel
from metastore.transport.protocol.schema import Operation

ITEM = KeyValue(b"k", b"v", 3, 5, 2, 0)
GONE = KeyValue(b"k", b"", 0, 6, 0, 0)


@pytest.mark.parametrize(
    ("operation", "call"),
    [
        (ops.put("k", "v"), Put("k", "v")),
        (ops.get("k"), Get("k")),
        (ops.delete("k"), Delete("k")),
        (
            ops.txn([value("k") == "v", mod_revision("k") < 7], [ops.put("k", "w")]),
            Txn(
                (
                    Compare("k", Target.VALUE, Relation.EQUAL, "v"),
                    Compare("k", Target.MOD_REVISION, Relation.LESS, 7),
                ),
                (Put("k", "w"),),
            ),
        ),
        (
            ops.txn([version("k") != 0, create_revision("l") > 1], [], [ops.get("k")]),
            Txn(
                (
                    Compare("k", Target.VERSION, Relation.NOT_EQUAL, 0),
                    Compare("l", Target.CREATE_REVISION, Relation.GREATER, 1),
                ),
                (),
                (Get("k"),),
            ),
        ),
    ],
)
def test_a_client_operation_is_converted_to_the_matching_history_call(
    operation: Operation, call: Call
) -> None:
    assert call_of(operation) == call


def test_a_client_result_is_converted_to_the_matching_history_result() -> None:
    there, none = RangeResult(9, (ITEM,), False, 1), RangeResult(9, (), False, 0)
    item = Item("v", 5, 3, 2)
    assert result_of(there) == Result((Found(item),), revision=9)
    assert result_of(none) == Result((Found(None),), revision=9)
    assert result_of(PutResult(9, None, b"k")) == Result((None,), revision=9)
    assert result_of(DeleteResult(9, 1, ())) == Result((Existed(True),), revision=9)
    assert result_of(DeleteResult(9, 0, ())) == Result((Existed(False),), revision=9)
    done = TxnResult(9, False, (there, PutResult(9, None, b"k")))
    assert result_of(done) == Result((Found(item), None), False, 9)


def test_a_recorded_watch_is_converted_with_its_changes_and_their_times() -> None:
    assert change_of(ITEM) == Change(
        key="k", value="v", mod_revision=5, create_revision=3, version=2
    )
    record = WatchRecord(b"k", 4, 8, [(1.5, (ITEM,)), (2.5, (GONE,))], 9)
    watch = watch_of("v0", record, 7)
    assert (watch.first_key, watch.end_key, watch.start_revision) == ("k", "l", 4)
    assert (watch.progress_revision, watch.compacted_revision, watch.must_reach) == (8, 9, 7)
    assert [at for at, _ in watch.batches] == [1.5, 2.5]
    assert watch.batches[1][1] == (Change(key="k", value=None, mod_revision=6, version=0),)
    assert watch.covers("kk")
    assert not watch.covers("l")


@pytest.mark.parametrize("is_exact", [True, False])
def test_the_history_contains_the_outcome_and_read_level_of_each_operation(is_exact: bool) -> None:
    records = Records(Simulation(1), lease_reads_are_exact=is_exact)
    for error in (None, OutcomeUnknown("?"), Unavailable("no")):
        record = records.begin("a", Drawn("put", ops.put("k", "v")))
        call = ClientCall([ops.put("k", "v")], ReadLevel.LINEARIZABLE, 0.0)
        if error is None:
            call.finish([[0, 4, None]])
        else:
            call.fail(error)
        records.end(record, answer_of(call))
    for level in (ReadLevel.LEASE, ReadLevel.LOCAL):
        records.begin("a", Drawn("get", ops.get("k"), level))
    operations = records.recorder.history().operations
    unended = [Outcome.UNKNOWN] * 2
    ended = [Outcome.OK, Outcome.UNKNOWN, Outcome.FAILED]
    assert [one.outcome for one in operations] == ended + unended
    assert [one.is_linearizable for one in operations] == [True] * 3 + [is_exact, False]


def test_the_history_of_a_client_load_contains_all_its_operations(tmp_path: Path) -> None:
    nodes = SingleNodes(tmp_path, 1)
    load = Load(nodes.simulation, nodes.network, nodes.endpoints, LoadOptions())
    load.start()
    nodes.simulation.run_for(3)
    load.stop()
    assert nodes.simulation.run_until(lambda: not load.unfinished(), 60)
    history = load.history
    assert len(history.operations) == len(load.records.all)
    assert history.note == "seed 1"
    assert [watch.must_reach for watch in history.watches] == [
        max(one.result.revision or 0 for one in history.operations[-8:] if one.result)
    ] * len(history.watches)
    assert history.watches[0].batches
