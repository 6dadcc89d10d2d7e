"""The instrumentation for OpenTelemetry, with the real SDK."""

import asyncio
import logging
import re
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

import pytest
import sqlalchemy as sa
from opentelemetry import baggage, context
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import InMemoryMetricReader
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.semconv._incubating.attributes import messaging_attributes
from opentelemetry.semconv._incubating.metrics import messaging_metrics
from opentelemetry.trace import SpanKind, StatusCode
from sqlalchemy.orm import Session

from integration.documentation.test_guides import GUIDE
from integration.support.opened_folders import Programs
from metastore import Client, InvalidRequest, RetryAfter, aio, ops
from metastore.integrations.opentelemetry import Instrumentation
from metastore.integrations.sqlalchemy import Outbox
from metastore.testing import LocalCluster
from metastore.testing.waiting import eventually

UNTRACED = ops.enqueue("untraced", "")  # made before there are hooks


class Telemetry:
    def __init__(self) -> None:
        self.exporter, self.reader = InMemorySpanExporter(), InMemoryMetricReader()
        provider = TracerProvider()
        provider.add_span_processor(SimpleSpanProcessor(self.exporter))
        self.span = provider.get_tracer("app").start_as_current_span
        self.instrumentation = Instrumentation(provider, MeterProvider([self.reader]))

    def spans(self, name: str, count: int = 1) -> list[Any]:
        """Waits for this many finished spans with the name."""

        def find() -> list[Any]:
            return [span for span in self.exporter.get_finished_spans() if span.name == name]

        eventually(f"{name} ends", lambda: len(find()) >= count)
        return find()

    def points(self) -> dict[str, Any]:
        (scope,) = self.reader.get_metrics_data().resource_metrics[0].scope_metrics
        return {one.name: one.data.data_points for one in scope.metrics}


@pytest.fixture
def telemetry(caplog: pytest.LogCaptureFixture) -> Iterator[Telemetry]:
    made = Telemetry()
    yield made
    made.instrumentation.stop()
    records = [one for one in caplog.get_records("call") if one.levelno >= logging.WARNING]
    assert [one for one in records if one.name.startswith("opentel") or "hook" in one.msg] == []


@pytest.fixture
def cluster() -> Iterator[LocalCluster]:
    with LocalCluster(1, settings={"sync": "never"}) as cluster:
        yield cluster


@pytest.fixture
def store(cluster: LocalCluster) -> Client:
    return cluster.client()


def is_child(span: Any, parent: Any) -> bool:
    return span.parent is not None and span.parent.span_id == parent.context.span_id


@dataclass(frozen=True)
class FrozenError(Exception):
    pass


def test_each_attempt_continues_the_senders_trace(store: Client, telemetry: Telemetry) -> None:
    def work(message: Any) -> None:
        with telemetry.span("inner"):
            tenants.append(baggage.get_baggage("tenant"))
        if errors:
            raise errors.pop()

    queue, tenants, errors = store.queue("mails", retry_delay_s=0), [], [RetryAfter(0), FrozenError]
    token = context.attach(baggage.set_baggage("tenant", "ann"))
    with telemetry.span("request"):
        message_id = queue.put("")
    context.detach(token)
    with queue.consume(work):
        attempts = telemetry.spans("process mails", 3)
    (send,) = telemetry.spans("send mails")
    assert is_child(send, *telemetry.spans("request"))
    assert all(is_child(one, send) for one in attempts)
    assert all(map(is_child, telemetry.spans("inner"), attempts, strict=True))
    assert {one.links[0].context.span_id for one in attempts} == {send.context.span_id}
    assert (send.kind, attempts[0].kind) == (SpanKind.PRODUCER, SpanKind.CONSUMER)
    assert {one.attributes["messaging.message.id"] for one in (send, *attempts)} == {message_id}
    assert tenants == ["ann"] * 3
    assert [
        (one.attributes["metastore.outcome"], one.attributes.get("error.type"), one.status.is_ok)
        for one in attempts
    ] == [("failed", "FrozenError", False), ("postponed", None, True), ("succeeded", None, True)]
    points = telemetry.points()
    assert points["messaging.client.sent.messages"][0].value == 1
    assert points["messaging.client.consumed.messages"][0].value == 3
    assert points["metastore.message.wait.duration"][0].count == 3
    assert [one.count for one in points["messaging.process.duration"]] == [1, 1, 1]


def test_the_names_are_those_of_the_conventions(store: Client, telemetry: Telemetry) -> None:
    def current(module: Any) -> set[str]:
        with open(module.__file__, encoding="utf-8") as file:
            return set(re.findall(r'"(messaging\.\S+)"\s*\)?\n"""\n(?!Deprecated)', file.read()))

    store.queue("mails").put("")
    with store.queue("mails").consume(lambda _: None):
        spans = [*telemetry.spans("send mails"), *telemetry.spans("process mails")]
    metrics = {name for name in telemetry.points() if not name.startswith("metastore.")}
    names = {name for one in spans for name in one.attributes if not name.startswith("metastore.")}
    if not hasattr(messaging_attributes, "MESSAGING_SYSTEM_NAME"):  # the lowest allowed version
        names.remove("messaging.system.name")
    assert (len(metrics), metrics - current(messaging_metrics)) == (4, set())
    assert names - current(messaging_attributes) == set()


def test_a_failed_send_is_an_error(store: Client, telemetry: Telemetry) -> None:
    with pytest.raises(InvalidRequest):
        store.queue("mails").put(bytes(20 << 20))
    (send,) = telemetry.spans("send mails")
    (point,) = telemetry.points()["messaging.client.sent.messages"]
    assert send.status.status_code is StatusCode.ERROR
    assert point.attributes["error.type"] == "InvalidRequest"


def test_a_trace_continues_through_the_outbox(
    store: Client, telemetry: Telemetry, tmp_path: Any
) -> None:
    outbox, engine = Outbox(metadata := sa.MetaData()), sa.create_engine(f"sqlite:///{tmp_path}/db")
    metadata.create_all(engine)
    with telemetry.span("request"), Session(engine) as session, session.begin():
        outbox.put(session, "mails", "")
    with outbox.relay(store, engine), store.queue("mails").consume(lambda _: None):
        (attempt,) = telemetry.spans("process mails")
    engine.dispose()
    (create,) = telemetry.spans("create mails")
    assert is_child(create, *telemetry.spans("request"))
    assert is_child(attempt, create)
    assert telemetry.spans("send mails", 0) == []
    assert "messaging.client.sent.messages" not in telemetry.points()


def test_only_once_continues_the_trace_in_which_it_was_declared(
    cluster: LocalCluster, telemetry: Telemetry
) -> None:
    async def work(*_: object) -> None:
        pass

    async def main() -> None:
        async with aio.Client(cluster.endpoints) as client:
            with telemetry.span("startup"):
                await client.once("setup", work)
                client.every(0.1, work, name="report")
                client.queue("untraced").consume(work)
            await asyncio.to_thread(telemetry.spans, "report")
            await asyncio.to_thread(telemetry.spans, "process untraced")

    cluster.client().batch([UNTRACED])
    asyncio.run(main())
    assert is_child(*telemetry.spans("setup"), *telemetry.spans("startup"))
    assert telemetry.spans("report")[0].parent is None
    assert telemetry.spans("process untraced")[0].parent is None
    points = telemetry.points()["metastore.job.duration"]
    assert {one.attributes["metastore.job.kind"] for one in points} == {"job", "once"}


USE_OF_THE_GUIDE = """
import metastore
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider

queue = metastore.open({folder!r}).queue("mails")
for _ in range(2):
    queue.put("")
    with queue.take() as message:
        print(list(message.headers))
    if not message.headers:
        trace.set_tracer_provider(TracerProvider())
"""


def test_the_guides_example_adds_a_header_once_there_is_a_provider(programs: Programs) -> None:
    page = (GUIDE / "observing.md").read_text("utf-8")
    (code,) = re.findall(r'```python title="tracing.py"\n(.*?)```', page, re.S)
    process = programs.start(code + USE_OF_THE_GUIDE.format(folder=str(programs.folder)))
    assert process.communicate(timeout=60)[0] == "[]\n['traceparent']\n"
