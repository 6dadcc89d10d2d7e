"""The error for a worker that omits an option. integration/jobs/test_queue_options.py consumes."""

import gc
from typing import Any

import pytest

from integration.simulator.simulated import SimulatedCluster
from metastore.client.queues import options


def errors(caplog: pytest.LogCaptureFixture) -> list[str]:
    return [one.getMessage() for one in caplog.records if "omits options" in one.getMessage()]


@pytest.mark.parametrize(
    "given",
    [{"ttl_s": 3}, {"max_attempts": 1}, {"max_attempts": None}, {"retry_delay_s": 0}, {"limit": 2}],
)
def test_a_loop_of_takes_reports_an_omitted_option_once(
    simulated: SimulatedCluster, caplog: pytest.LogCaptureFixture, given: dict[str, Any]
) -> None:
    client = simulated.client()
    client.namespace("shop/").queue("payments", **given)
    for _ in range(3):
        client.namespace("shop/").queue(b"payments").take(0)
    ((name, value),) = given.items()
    (error,) = errors(caplog)
    assert f"queue='payments' {name}={value};" in error
    assert ("to each put()" in error) == (name == "max_attempts")


def test_the_other_queues_of_take_many_are_checked(
    simulated: SimulatedCluster, caplog: pytest.LogCaptureFixture
) -> None:
    client = simulated.client()
    client.queue("payments", max_attempts=1)
    client.queue("mails").take_many(5, 0, others=[client.queue("payments")])
    assert len(errors(caplog)) == 1


def test_a_worker_that_omits_nothing_is_not_reported(
    simulated: SimulatedCluster, caplog: pytest.LogCaptureFixture
) -> None:
    client = simulated.client()
    client.queue("payments", max_attempts=1, ttl_s=10).take(0)
    client.queue("payments").put("a producer needs no options")
    client.queue("payments", max_attempts=25).take(0).done()
    client.queue("mails").take(0)
    client.namespace("shop/").queue("payments").take(0)
    simulated.client().queue("payments").take(0)
    assert errors(caplog) == []


def test_a_client_remembers_a_bounded_number_of_queues_and_can_be_collected() -> None:
    gc.collect()
    before = len(options._GIVEN)
    with SimulatedCluster(1) as cluster:
        client = cluster.client()
        for number in range(2 * options.QUEUES_REMEMBERED):
            client.queue(f"customer-{number}", limit=1)
        assert len(options._GIVEN[client._renewer]) == options.QUEUES_REMEMBERED
    del cluster, client
    gc.collect()
    assert len(options._GIVEN) <= before
