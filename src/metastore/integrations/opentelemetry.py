"""Traces and measures messages, jobs and Django's tasks with OpenTelemetry.

The names are those of the messaging conventions. They are literals here, because those conventions
are still in development, and their constants are in a private package.
"""

from collections.abc import Iterator
from contextlib import suppress

from metastore import __version__, add_hook, remove_hook
from metastore.hooks import Attempt, Send

try:
    from opentelemetry import context, metrics, propagate, trace
except ModuleNotFoundError as error:
    raise ImportError(
        "this module requires: pip install 'metastore-raft[opentelemetry]'"
    ) from error

# The conventions' buckets end at 10 seconds, and the SDK's defaults are meant for milliseconds.
BUCKETS_S = (0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 60, 300, 3600)
_ERRORS = ("failed", "timed_out")  # the other outcomes are not a fault of the function


class Instrumentation:
    """Instruments all clients of this process until `stop` is called. Create one per process.

    A message carries its sender's trace and baggage in its headers, also through the outbox. Each
    attempt is a child of the sender's span, and links to it. Each run of a periodic job starts a
    new trace, and a run of `once` is a child of its caller's span.

    Args:
        tracer_provider: Defaults to the global provider.
        meter_provider: Defaults to the global provider.
    """

    def __init__(
        self,
        tracer_provider: trace.TracerProvider | None = None,
        meter_provider: metrics.MeterProvider | None = None,
    ) -> None:
        self._tracer = trace.get_tracer("metastore", __version__, tracer_provider)
        meter = metrics.get_meter("metastore", __version__, meter_provider)

        def histogram(name: str) -> metrics.Histogram:
            return meter.create_histogram(name, "s", explicit_bucket_boundaries_advisory=BUCKETS_S)

        self._sent = meter.create_counter("messaging.client.sent.messages", "{message}")
        self._consumed = meter.create_counter("messaging.client.consumed.messages", "{message}")
        self._send_duration = histogram("messaging.client.operation.duration")
        self._process_duration = histogram("messaging.process.duration")
        self._wait_duration = histogram("metastore.message.wait.duration")
        self._job_duration = histogram("metastore.job.duration")
        add_hook(self._observe)

    def stop(self) -> None:
        """Ends the instrumentation. Sends and attempts that have begun are still recorded."""
        remove_hook(self._observe)

    def _observe(self, event: Send | Attempt) -> Iterator[None]:
        if isinstance(event, Send):
            yield from self._send(event)
        elif event.queue is None:
            yield from self._job(event)
        else:
            yield from self._process(event, event.queue)

    def _send(self, send: Send) -> Iterator[None]:
        operation = "create" if send.is_deferred else "send"
        labels = _labels(operation, send.queue)
        name, kind = f"{operation} {send.queue}", trace.SpanKind.PRODUCER
        with self._tracer.start_as_current_span(name, kind=kind, attributes=labels) as span:
            propagate.inject(send.headers)
            with suppress(BaseException):
                yield
            if send.message_id is not None:
                span.set_attribute("messaging.message.id", send.message_id)
            if send.error is not None:
                labels |= _record_error(span, send.error)
            if not send.is_deferred:  # a message that is only prepared may never be sent
                self._sent.add(1, labels)
                self._send_duration.record(send.duration_s, labels)

    def _process(self, attempt: Attempt, queue: str) -> Iterator[None]:
        labels = _labels("process", queue)
        if attempt.kind == "task":
            labels["metastore.task.name"] = attempt.name
        token = context.attach(propagate.extract(attempt.headers, context.Context()))
        try:
            sender = trace.get_current_span().get_span_context()
            with self._tracer.start_as_current_span(
                f"process {queue}",
                kind=trace.SpanKind.CONSUMER,
                attributes=labels | {"messaging.message.id": attempt.message_id or ""},
                links=[trace.Link(sender)] if sender.is_valid else [],
            ) as span:
                # Counted now, so that the difference to the durations shows calls that hang.
                self._consumed.add(1, labels)
                if attempt.waited_s is not None:
                    self._wait_duration.record(attempt.waited_s, labels)
                yield from _measure(span, attempt, self._process_duration, labels)
        finally:
            context.detach(token)

    def _job(self, attempt: Attempt) -> Iterator[None]:
        labels = {"metastore.job.kind": attempt.kind, "metastore.job.name": attempt.name}
        # A periodic job must not continue the trace in which it was declared.
        parent = None if attempt.kind == "once" else context.Context()
        with self._tracer.start_as_current_span(attempt.name, parent, attributes=labels) as span:
            yield from _measure(span, attempt, self._job_duration, labels)


def _labels(operation: str, queue: str) -> dict[str, str]:
    return {
        "messaging.system.name": "metastore",
        "messaging.operation.name": operation,
        "messaging.operation.type": operation,
        "messaging.destination.name": queue,
    }


def _measure(
    span: trace.Span, attempt: Attempt, durations: metrics.Histogram, labels: dict[str, str]
) -> Iterator[None]:
    """Yields to the attempt, and then records its outcome and its duration."""
    with suppress(BaseException):  # otherwise, the span would count a postponement as an error
        yield
    if attempt.outcome is None:
        return  # the hook is being garbage collected, as in a forked child
    result: dict[str, str] = {"metastore.outcome": attempt.outcome}
    span.set_attributes({**result, "metastore.attempt": attempt.number})
    if attempt.error is not None and attempt.outcome in _ERRORS:
        result |= _record_error(span, attempt.error)
    durations.record(attempt.duration_s, labels | result)


def _record_error(span: trace.Span, error: BaseException) -> dict[str, str]:
    """Marks the span as failed, and returns the label for a metric."""
    labels = {"error.type": type(error).__qualname__}
    span.record_exception(error)
    span.set_status(trace.StatusCode.ERROR)
    span.set_attributes(labels)
    return labels
