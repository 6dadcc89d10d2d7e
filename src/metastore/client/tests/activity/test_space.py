"""The estimate of what fills a store."""

import pytest

from metastore import ops
from metastore.activity.space import largest_uses
from metastore.client.activity.reading import RequestReader
from metastore.client.process.coroutine_runner import run
from metastore.transport.protocol.detailed_status import StoreStatus

WRITES = {
    "a queue": lambda _, value: ops.enqueue("calls", value, delay_s=3600),
    "numbered keys": lambda number, value: ops.put(f"files/{number:06}", value),
    "binary keys": lambda number, value: ops.put(b"\xff" + number.to_bytes(2), value),
}


def uses_of(client):
    return run(largest_uses(RequestReader(client._make_backend()), StoreStatus(), "metastore"))[0]


@pytest.mark.parametrize("sessions_count", [0, 1000])
@pytest.mark.parametrize("kind", WRITES)
def test_a_few_small_first_values_do_not_hide_what_fills_the_store(simulated, kind, sessions_count):
    client = simulated.client()
    client.batch([ops.put(f"sessions/{number}", "") for number in range(sessions_count)])
    client.put("other", "x" * 500_000)
    for number in range(310):
        client.batch([WRITES[kind](number, "x" * (5 if number < 10 else 10_000))])
    largest, other, *_ = uses_of(client)
    assert largest.size_bytes == pytest.approx(3_000_000, rel=0.3)
    assert (largest.is_queue, other.prefix) == (kind == "a queue", b"o")


def test_one_large_first_value_does_not_stand_for_its_prefix(simulated):
    client = simulated.client()
    client.batch([ops.put(f"sessions/{number}", "") for number in range(1000)])
    client.batch([ops.put(f"files/{n:03}", "x" * (10 if n else 1_000_000)) for n in range(200)])
    assert uses_of(client)[0].size_bytes == pytest.approx(1_000_000, rel=0.1)


def test_a_queue_in_a_nested_namespace_is_named(simulated):
    client = simulated.client()
    client.put("app/name", "shop")
    client.namespace("app/prod/").queue("calls").put("x" * 100_000)
    assert [use.label for use in uses_of(client)] == ["the queue 'calls' in 'app/prod/'"]


def test_an_empty_store_has_no_uses(simulated):
    assert uses_of(simulated.client()) == []
