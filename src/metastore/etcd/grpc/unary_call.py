"""A call with one message in each direction. Nearly all calls are of this kind."""

from typing import Any

from metastore.etcd.calls import ApiError, Status
from metastore.etcd.grpc import heads
from metastore.etcd.grpc.call import NO_MESSAGE, Call
from metastore.etcd.grpc.decoding import decoded
from metastore.etcd.grpc.framing import MessageReader, framed, whole_message_or_none


class UnaryCall(Call):
    __slots__ = ("_has_request", "_reader")

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._has_request = False
        self._reader: MessageReader | None = None  # only if the message arrives in parts

    def receive(self, data: bytes, is_complete: bool) -> None:
        if self._is_over or self._has_request:
            return
        try:
            message = None if self._reader else whole_message_or_none(data)
            if message is None:
                message = self._read_part(data)
            if message is not None:
                self._has_request = True
                self._serve(message)
            elif is_complete:
                raise ApiError(Status.UNKNOWN, NO_MESSAGE)
        except Exception as error:
            self._on_exception(error)

    def lacks_request(self) -> bool:
        return not self._has_request

    def _read_part(self, data: bytes) -> bytes | None:
        """Adds bytes and returns the message if it is complete. Raises ApiError."""
        reader = self._reader
        if reader is None:
            reader = self._reader = MessageReader(self._head.encoding)
        if messages := reader.take(data):
            return messages[0]
        if reader.missing_bytes:
            self._running.hold(self, reader.expected_bytes)
            self._connection.make_room(self._id, reader.missing_bytes)
        return None

    def _serve(self, message: bytes) -> None:
        self._metrics.received(len(message))
        self._running.hold(self, len(message))
        method, caller = self._head.method, self._head.caller
        request = decoded(method, message)
        if method.start is None or not method.start(request, caller, self):
            self._start_task(self._ask, request)

    async def _ask(self, request: Any) -> None:
        self._respond(await self._head.method.handler(request, self._head.caller))

    # For a service that needs no task, see calls.Starting

    def answer(self, outcome: Any) -> None:
        if isinstance(outcome, Exception):
            self._on_exception(outcome)
        else:
            self._respond(outcome)

    def has_ended(self) -> bool:
        return self._is_over

    def _respond(self, reply: Any) -> None:
        data = reply.SerializeToString()
        if not self._is_over:
            self._metrics.sent(len(data))
            self._connection.send(
                self._id, headers=heads.HEADERS, data=framed(data), trailers=heads.OK
            )
            self._end(Status.OK)
