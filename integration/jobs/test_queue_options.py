"""`consume` reports an option that only another object of its queue was given."""

import asyncio

import pytest

from metastore import Client, aio
from metastore.client.tests.queues.test_options import errors
from metastore.testing import LocalCluster


def test_a_consumer_reports_the_options_that_it_omits(
    first: Client, caplog: pytest.LogCaptureFixture
) -> None:
    first.queue("payments", max_attempts=1, limit=2, retry_delay_s=9)
    first.queue("payments", limit=2).consume(lambda message: None)
    first.queue("payments", limit=2).consume(concurrency=2)(print)
    called, decorated = errors(caplog)
    assert called == decorated
    assert "queue='payments' max_attempts=1 retry_delay_s=9;" in called
    assert {(one.name, one.levelname) for one in caplog.records} == {("metastore.jobs", "ERROR")}


def test_a_later_producer_reports_a_running_consumer_once(
    first: Client, second: Client, caplog: pytest.LogCaptureFixture
) -> None:
    first.queue("payments").consume(print)
    first.queue("mails").consume(print).stop()
    first.queue("mails", max_attempts=1)
    second.queue("payments", max_attempts=1)
    assert errors(caplog) == []
    for _ in range(3):
        first.queue("payments", max_attempts=1)
    assert len(errors(caplog)) == 1


def test_the_asyncio_client_reports_them_too(
    node: LocalCluster, caplog: pytest.LogCaptureFixture
) -> None:
    async def charge(message: aio.ConsumedMessage) -> None:
        pass

    async def main() -> None:
        async with aio.Client(node.endpoints) as client:
            client.queue("payments", max_attempts=1)
            await client.queue("payments").take(0)
            client.queue("payments").consume(charge)
            client.queue("payments", limit=2)

    asyncio.run(main())
    found = [error.partition("'payments' ")[2].partition(";")[0] for error in errors(caplog)]
    assert found == ["max_attempts=1", "max_attempts=1", "limit=2"]
