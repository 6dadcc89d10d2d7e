"""Histories: the recorder, saving and loading, the refusal of invalid entries, and the command."""

import math
import threading
from pathlib import Path

import pytest
from click.testing import CliRunner

from metastore.testing.histories import (
    Access,
    BadHistory,
    Change,
    Compare,
    Delete,
    Existed,
    Get,
    History,
    Holding,
    Increment,
    Item,
    Lease,
    Look,
    Number,
    Operation,
    Outcome,
    Put,
    Recorder,
    Relation,
    Result,
    Span,
    Target,
    Txn,
    Watch,
    check,
    found,
    load,
    save,
    text,
)
from metastore.testing.histories.__main__ import main
from metastore.testing.tests.histories.short_histories import failed, ok, put, read, unknown

CALL = Txn(
    (Compare("x", Target.MOD_REVISION, Relation.LESS, 7),),
    (Put("x", "1"), Delete("y"), Increment("z", 2)),
    (Get("x"),),
)
DONE = Result((None, Existed(True), Number(2)), True, 9)


def everything() -> History:
    history = History.of(
        ok("a", 0.25, 1, CALL, DONE),
        ok("a", 2, 3, Get("x"), found("1", mod_revision=9, create_revision=9, version=1)),
        ok("a", 4, 5, Get("nothing"), found(None, revision=9)),
        unknown("b", 6, Put("x", text(b"\xff\x00"))),
        failed("b", 7, 8, Put("x", "2")),
        Operation(client="c", call=Get("x"), invoked=0, is_linearizable=False),
        Watch(watcher="w", first_key="x", end_key="z", start_revision=3, must_reach=9,
              batches=[(1.5, (Change(key="x", value="1", mod_revision=9),
                              Change(key="y", value=None, mod_revision=9, version=0)))]),
        Watch(watcher="w", end_key=None, compacted_revision=20, continues=True, ended="canceled"),
        Holding(lock="l", holder="a", asked=1, acquired=2, until=3, token=4),
        Access(resource="r", holder="a", writes=True, value="1", token=4, accepted=False),
        Lease(name="7", ttl_s=2.5, granted=Span(0, 1), renewals=[Span(2, 3)],
              maybe_renewals=[Span(4)], revoked=Span(5), looks=[Look(6, 7, False)]),
        note="scripts/simulate --seed 7",
    )  # fmt: skip
    history.initial["old"] = "there"
    return history


def test_a_saved_history_is_loaded_without_changes(tmp_path: Path) -> None:
    save(everything(), tmp_path / "history")
    assert load(tmp_path / "history") == everything()
    assert [path.name for path in tmp_path.iterdir()] == ["history"]


def test_bytes_that_are_not_valid_utf_8_are_preserved() -> None:
    assert text(b"\xff\x00").encode("utf-8", "surrogateescape") == b"\xff\x00"
    assert text(b"plain") == text("plain") == "plain"


@pytest.mark.parametrize(
    "line",
    ["{}", "nothing", '{"type": "operation"}', '{"type": "history", "format": 2}', '{"type": "x"}',
     '{"type":"operation","client":"a","call":["get"],"times":[0,1],"outcome":"ok"}',
     '{"type":"operation","client":"a","call":["get","x"],"times":[1,0],"outcome":"ok"}'],
)  # fmt: skip
def test_an_invalid_line_is_refused_with_its_number(line: str, tmp_path: Path) -> None:
    path = tmp_path / "history"
    save(everything(), path)
    path.write_text(path.read_text() + line + "\n")
    count = len(path.read_text().splitlines())
    with pytest.raises(BadHistory, match=f"line {count}"):
        load(path)


def test_an_empty_history_file_is_refused(tmp_path: Path) -> None:
    (tmp_path / "history").write_text("")
    with pytest.raises(BadHistory):
        load(tmp_path / "history")


def test_impossible_times_and_results_of_operations_are_refused() -> None:
    with pytest.raises(ValueError, match="before it was invoked"):
        put("a", 2, 1, "1")
    with pytest.raises(ValueError, match="never returned"):
        put("a", 2, math.inf, "1")
    with pytest.raises(ValueError, match="one answer for each"):
        ok("a", 0, 1, Put("x", "1"), Result((Number(1), Number(2))))


# The recorder


def test_the_recorder_stores_the_times_and_outcomes_of_operations() -> None:
    now = iter([1.0, 2.0, 3.0, 4.0, 5.0, 6.0])
    recorder = Recorder(lambda: next(now))
    tokens = [recorder.begin(client, Put("x", client)) for client in "abcd"]
    recorder.failed(tokens[2])
    recorder.ok(tokens[0], Result(revision=2))
    operations = recorder.history(note="n").operations
    outcomes = [(one.client, one.outcome.value, one.invoked, one.returned) for one in operations]
    assert outcomes == [
        ("a", "ok", 1.0, 6.0),
        ("b", "unknown", 2.0, math.inf),
        ("c", "failed", 3.0, 5.0),
        ("d", "unknown", 4.0, math.inf),
    ]
    assert operations[0].result == Result(revision=2)


def test_an_operation_cannot_end_twice() -> None:
    recorder = Recorder(lambda: 1.0)
    token = recorder.begin("a", Get("x"))
    recorder.unknown(token)
    with pytest.raises(ValueError, match="ended before"):
        recorder.ok(token)


def test_a_result_that_does_not_fit_its_call_is_refused_and_can_be_replaced() -> None:
    recorder = Recorder(lambda: 1.0)
    token = recorder.begin("a", Get("x"))
    with pytest.raises(ValueError, match="one answer"):
        recorder.ok(token, Result((None, None)))
    recorder.ok(token, found("1"))


def test_the_recorder_keeps_the_order_of_operations_if_the_clock_does_not_advance() -> None:
    recorder = Recorder(lambda: 7.0)
    recorder.ok(recorder.begin("a", Put("x", "1")))
    recorder.ok(recorder.begin("b", Get("x")), found(None))
    assert not check(recorder.history()).is_ok


def test_several_threads_can_record_operations_without_losing_any() -> None:
    recorder = Recorder()

    def work(name: str) -> None:
        for number in range(200):
            recorder.ok(recorder.begin(name, Put("x", f"{name}{number}")))

    threads = [threading.Thread(target=work, args=(name,)) for name in "abcd"]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    operations = recorder.history().operations
    moments = [m for one in operations for m in (one.invoked, one.returned)]
    assert len(operations) == 800
    assert len(set(moments)) == 1600
    assert check(recorder.history()).is_ok


def test_histories_of_several_recorders_are_merged() -> None:
    history = History.of(put("a", 0, 1, "1"))
    history.merge(everything())
    assert len(history.operations) == 7
    assert history.leases == everything().leases
    assert history.initial == {"old": "there"}


# The command


def run(history: History, path: Path, *options: str) -> tuple[int, str]:
    save(history, path / "history")
    result = CliRunner().invoke(main, [str(path / "history"), *options])
    return result.exit_code, result.output


def test_the_histories_command_prints_ok_and_exits_with_0(tmp_path: Path) -> None:
    code, output = run(History.of(put("a", 0, 1, "1"), note="seed 7"), tmp_path)
    assert (code, output) == (0, "note: seed 7\nok: 1 operation, 1 counter\n")


def test_the_histories_command_prints_violations_and_exits_with_1(tmp_path: Path) -> None:
    writes = [put("a", 0, 1, "1"), ok("a", 2, 3, Delete("y"))]
    code, output = run(History.of(*writes, ok("b", 4, 5, Get("y"), found("0"))), tmp_path)
    assert code == 1
    assert output.startswith("violated: 3 operations, 1 counter\nVIOLATION: linearizability, key y")
    assert "    4.000000 .. 5.000000  b  get y  y is '0'\n" in output


def test_the_histories_command_exits_with_1_if_the_check_is_undecided(tmp_path: Path) -> None:
    few = [put(f"c{n}", 0, 1, f"{n % 3}") for n in range(9)]
    few += [read("r", 2, 3, "0"), read("r", 4, 5, "1")]
    code, output = run(History.of(*few), tmp_path, "--steps", "3")
    assert code == 1
    assert output.startswith(
        "undecided: 11 operations, 1 counter\nundecided: linearizability, key x"
    )


def test_the_histories_command_refuses_a_file_that_is_not_a_history(tmp_path: Path) -> None:
    (tmp_path / "history").write_text("{}\n")
    result = CliRunner().invoke(main, [str(tmp_path / "history")])
    assert result.exit_code == 2
    assert "line 1" in result.output


def test_the_histories_command_has_a_help_text() -> None:
    result = CliRunner().invoke(main, ["--help"])
    assert result.exit_code == 0
    assert "FILE is a history" in result.output


def test_a_verdict_contains_the_number_of_checked_entries() -> None:
    words = str(check(everything())).splitlines()[0]
    assert words.startswith("violated: 6 operations, ")
    assert words.endswith("2 watches, 2 watched changes, 1 holding, 1 access, 1 lease")
    assert Outcome.OK.value == "ok"
    assert str(check(History())) == "ok: nothing to check"
    assert Item("x") != Item("x", 1)
