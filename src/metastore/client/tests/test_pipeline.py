"""Many requests in flight, and many threads on one client."""

import pickle
import threading
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from integration.simulator.simulated import SimulatedCluster
from metastore import (
    BatchError,
    Client,
    ClientMisused,
    FailedItem,
    InvalidRequest,
    OutcomeUnknown,
    Unavailable,
)
from metastore.client.connections import driver
from metastore.transport.protocol import schema

WAIT_S = 10.0


def test_a_pipeline_keeps_order_and_gives_every_future_its_own_result(cluster: Any) -> None:
    with Client(cluster.leader.address) as client:
        with client.pipeline(window=16) as pipeline:
            futures = [pipeline.put(f"{number:03}", "v") for number in range(200)]
        assert all(future.is_done() for future in futures)
        assert [future.result().revision for future in futures] == list(range(2, 202))
    assert [operation.key for operation in cluster.applied] == [b"%03d" % n for n in range(200)]


def test_a_pipeline_keeps_order_if_its_connection_breaks(simulated: SimulatedCluster) -> None:
    client = simulated.client()
    client.put("key", "")
    with client.pipeline() as pipeline:
        sent = pipeline.put("key", "")
        pipeline.send()
        unsent = pipeline.put("key", "")
        client._driver._router.drop_all(client._driver.now())
    assert sent.result().revision < unsent.result().revision


@pytest.mark.parametrize("delay_us", range(0, 2000, 400))
def test_a_pipeline_keeps_order_if_its_node_refuses_a_write_and_exits(
    simulated: SimulatedCluster, delay_us: int
) -> None:
    client = simulated.client()
    client.put("key", "")
    simulated.at(delay_us / 1e6, lambda: simulated.stop(1))
    simulated.at(1, simulated.start)
    with client.pipeline() as pipeline:
        futures = []
        for _ in range(2):
            futures.append(pipeline.put("key", ""))
            pipeline.send()
            simulated.run_for(0.002)
    assert futures[0].result().revision < futures[1].result().revision


def test_a_pipeline_sends_requests_in_the_background(cluster: Any) -> None:
    node = cluster.leader
    with Client(node.address) as client, client.pipeline() as pipeline:
        pipeline.put("a", "1")  # before there is a connection or a session
        node.wait_for(lambda: len(node.requests) == 1)
        pipeline.put("b", "1")
        node.wait_for(lambda: len(node.requests) == 2)


def test_a_later_call_of_the_client_does_not_overtake_a_pipeline(cluster: Any) -> None:
    with Client(cluster.leader.address) as client:
        with client.pipeline() as pipeline:
            pipeline.put("a", "older")
            client.put("a", "newer")
        found = client.get("a")
    assert found is not None
    assert found.value == b"newer"


def put_all(client: Client, keys: Iterable[str], window: int = 128) -> None:
    with client.pipeline(window=window) as pipeline:
        for key in keys:
            pipeline.put(key, "v")


def test_a_pipeline_block_raises_at_its_end_and_names_the_failed_requests(cluster: Any) -> None:
    cluster.leader.script.extend(["serve", "outcome_unknown", "invalid"])
    with Client(cluster.leader.address, use_sessions=False) as client:
        client.admin.known_nodes()
        keys = ["jobs/0", "jobs/1", "jobs/2", "jobs/3", ""]  # the store refuses the last one
        with pytest.raises(BatchError) as caught:
            put_all(client, keys, window=2)
        failures = caught.value.failures
        assert [failure.number for failure in failures] == [1, 2, 4]
        kinds = [OutcomeUnknown, InvalidRequest, InvalidRequest]
        assert [type(failure.error) for failure in failures] == kinds
        assert "3 of 5 requests failed; the first is number 1 (key jobs/1)" in str(caught.value)
        with client.pipeline() as pipeline:  # the failed operations can be sent again
            pipeline.batch(failures[0].operations)
    assert b"jobs/1" in cluster.data


def test_a_pipeline_without_a_reachable_node_reports_a_failure_for_every_request(
    unused_address: str,
) -> None:
    with (
        Client(unused_address, timeout_s=0.05) as client,
        pytest.raises(BatchError) as caught,
    ):
        put_all(client, "0123456789")
    assert [type(error) for error in caught.value.exceptions] == [Unavailable] * 10


def test_finish_does_not_raise_failures_that_the_program_has_already_read(cluster: Any) -> None:
    cluster.leader.script.extend(["invalid", "invalid"])
    with Client(cluster.leader.address, use_sessions=False) as client:
        pipeline = client.pipeline()
        first, _ = pipeline.put("a", "1"), pipeline.put("b", "1")
        assert isinstance(first.exception(), InvalidRequest)
        with pytest.raises(BatchError) as caught:
            pipeline.finish()
        assert [failure.number for failure in caught.value.failures] == [1]
        pipeline.finish()


def test_a_pipeline_does_not_replace_the_exception_of_its_block(cluster: Any) -> None:
    def fail(client: Client) -> None:
        with client.pipeline() as pipeline:
            pipeline.put("a", "1")
            pipeline.send()
            raise KeyError

    cluster.leader.default_act = "invalid"
    with Client(cluster.leader.address) as client, pytest.raises(KeyError):
        fail(client)


def test_a_pipeline_raises_for_a_batch_with_a_refused_operation(cluster: Any) -> None:
    refused = schema.put(b"", b"2")
    with Client(cluster.leader.address) as client:
        with pytest.raises(BatchError) as caught, client.pipeline() as pipeline:
            pipeline.batch([schema.put(b"a", b"1"), refused])
        (failure,) = caught.value.failures
        assert isinstance(failure.error, BatchError)
        assert failure.operations == failure.error.failures[0].operations == [refused]
        with client.pipeline() as pipeline:
            pipeline.batch([refused], return_errors=True)


def test_the_error_of_a_pipeline_survives_pickling_and_can_be_split() -> None:
    errors = [Unavailable("no node"), OutcomeUnknown("no answer"), OutcomeUnknown("too late")]
    failures = [FailedItem(at, [schema.put(b"a", b"1")], e) for at, e in enumerate(errors)]
    error = BatchError("3 of 9 requests failed", failures)
    copy = pickle.loads(pickle.dumps(error))
    assert [failure.number for failure in copy.failures] == [0, 1, 2]
    assert str(copy) == str(error)
    unavailable, others = error.split(Unavailable)
    assert unavailable is not None
    assert others is not None
    assert (unavailable.failures, others.failures) == ((failures[0],), tuple(failures[1:]))
    assert str(others).startswith("2 of 3 failures; the first is number 1 (key a): no answer;")


def test_an_error_inside_a_failed_batch_of_a_pipeline_can_be_split_off() -> None:
    operations = [schema.put(b"a", b"1")]
    errors = [InvalidRequest("no key"), Unavailable("no node")]
    failures = [FailedItem(at, operations, error) for at, error in enumerate(errors)]
    batch = BatchError("2 of 2 operations failed", failures)
    error = BatchError("1 of 5 requests failed", [FailedItem(4, operations, batch)])
    invalid, others = error.split(InvalidRequest)
    assert invalid is not None
    assert others is not None
    assert [failure.number for failure in invalid.failures] == [4]
    assert str(invalid).startswith("1 of 5 requests failed; the first is number 4")
    assert [leaf for one in others.exceptions for leaf in one.exceptions] == errors[1:]


def test_without_sessions_a_broken_connection_fails_writes_and_repeats_reads(cluster: Any) -> None:
    cluster.leader.script.extend(["ignore", "ignore", "hang_up"])
    with Client(cluster.leader.address, use_sessions=False) as client:
        client.admin.known_nodes()
        pipeline = client.pipeline()
        write, read, last = pipeline.put("a", "1"), pipeline.get("a"), pipeline.delete("a")
        assert isinstance(write.exception(), OutcomeUnknown)
        assert isinstance(last.exception(), OutcomeUnknown)
        assert read.result() is None


def test_a_future_can_still_return_its_result_after_a_timed_out_wait(cluster: Any) -> None:
    node = cluster.leader
    node.script.append("hold")
    with Client(node.address) as client:
        future = client.pipeline().batch([schema.put(b"a", b"1")])
        with pytest.raises(TimeoutError):
            future.result(timeout_s=0.01)
        node_thread = threading.Thread(
            target=lambda: (node.wait_for(lambda: len(node.held) == 1), node.release())
        )
        node_thread.start()
        assert len(future.result()) == 1
        node_thread.join(WAIT_S)


def test_a_pipeline_window_of_zero_is_refused(cluster: Any) -> None:
    with Client(cluster.leader.address) as client, pytest.raises(InvalidRequest):
        client.pipeline(window=0)


def test_a_call_without_a_reply_does_not_delay_calls_of_other_threads(
    cluster: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(driver, "SWEEP_S", 60.0)  # so that only the wake can end its polling
    node = cluster.leader
    node.script.append("hold")
    with Client(node.address, timeout_s=WAIT_S) as client, ThreadPoolExecutor(1) as pool:
        slow = pool.submit(client.get, "slow")
        node.wait_for(lambda: len(node.held) == 1)
        client.put("a", "1")
        assert not slow.done()
        node.release()
        assert slow.result(WAIT_S) is None


def test_closing_the_client_ends_the_calls_of_other_threads(cluster: Any) -> None:
    node = cluster.leader
    node.default_act = "hold"
    client = Client(node.address, timeout_s=60)
    with ThreadPoolExecutor(2) as pool:
        write = pool.submit(client.put, "a", "1")
        read = pool.submit(client.get, "a")
        node.wait_for(lambda: len(node.held) == 2)
        client.close()
        assert isinstance(write.exception(WAIT_S), OutcomeUnknown)
        assert isinstance(read.exception(WAIT_S), Unavailable)


def test_requests_that_a_failed_pipeline_block_has_not_sent_end_as_unavailable(
    cluster: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Otherwise the background could send the request first.
    monkeypatch.setattr(driver, "PUMP_INTERVAL_S", 1.0)
    with Client(cluster.leader.address) as client:
        client.put("a", "1")
        pipeline = client.pipeline()
        future = pipeline.put("b", "1")
        pipeline.__exit__(ZeroDivisionError)
        with pytest.raises(Unavailable, match="not sent"):
            future.result(0.0)


def test_a_pipeline_refuses_requests_after_its_block(cluster: Any) -> None:
    with Client(cluster.leader.address) as client:
        with client.pipeline() as pipeline:
            pipeline.put("a", "1")
        with pytest.raises(ClientMisused, match="new pipeline"):
            pipeline.put("b", "1")


def test_closing_a_client_fails_unfinished_pipeline_requests_and_warns_about_them(
    unused_address: str,
) -> None:
    client = Client(unused_address)
    future = client.pipeline().put("a", "1")
    with pytest.warns(ResourceWarning, match=r"without a reply: 1\); .* finish\(\)"):
        client.close()
    assert isinstance(future.exception(), Unavailable)


def test_closing_a_client_after_a_failed_pipeline_block_causes_no_warning(
    cluster: Any, recwarn: pytest.WarningsRecorder
) -> None:
    cluster.leader.default_act = "ignore"
    with Client(cluster.leader.address) as client:
        pipeline = client.pipeline()
        pipeline.put("a", "1")
        cluster.leader.wait_for(lambda: len(cluster.leader.requests) == 1)
        pipeline.__exit__(ZeroDivisionError)
    assert not recwarn.list


def test_a_pipeline_limits_the_total_size_of_its_unanswered_requests(
    cluster: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise they would wait in the leader, and their time limit would pass there."""
    monkeypatch.setattr("metastore.client.pipeline.PIPELINE_BYTES_MAX", 100_000)
    node = cluster.leader
    under_way: list[int] = []
    with Client(node.address) as client, client.pipeline() as pipeline:
        added = []
        for number in range(10):
            added.append(pipeline.put(str(number), bytes(40_000)))
            under_way.append(sum(not future.is_done() for future in added))
    assert max(under_way) == 2
    assert len(cluster.data) == 10
