"""The standard gRPC health and reflection services.

Health is SERVING while the node has a leader. It is reported for the whole server and, unlike in
etcd, for each service. Reflection, which etcd does not offer, has two versions with the same
encoding.
"""

import asyncio
from collections.abc import AsyncIterator, Iterable

from google.protobuf.descriptor import FileDescriptor

from metastore.etcd.calls import ApiError, Caller, Status
from metastore.etcd.protocol.messages import health, pool, reflection

HEALTH = "grpc.health.v1.Health"
UNKNOWN_SERVICE = "unknown service"
_Response = health.HealthCheckResponse

REFLECTIONS = ("grpc.reflection.v1.ServerReflection", "grpc.reflection.v1alpha.ServerReflection")
NOT_FOUND = "Symbol not found."


class HealthService:
    """Implements the gRPC health service, for one event loop."""

    def __init__(self, services: Iterable[str]) -> None:
        self._services = {"", HEALTH, *services}
        self._is_serving = True
        self._changed = asyncio.Event()

    def set_serving(self, is_serving: bool) -> None:
        if is_serving is not self._is_serving:
            self._is_serving = is_serving
            self._changed.set()
            self._changed = asyncio.Event()

    async def check(self, request: health.HealthCheckRequest, caller: Caller) -> _Response:
        if request.service not in self._services:
            raise ApiError(Status.NOT_FOUND, UNKNOWN_SERVICE)
        return _Response(status=self._status_of(request.service))

    async def watch(
        self, request: health.HealthCheckRequest, caller: Caller
    ) -> AsyncIterator[_Response]:
        """Yields the current status, and then each status that differs from the previous one."""
        sent = None
        while True:
            changed = self._changed
            status = self._status_of(request.service)
            if status != sent:
                yield _Response(status=status)
                sent = status
            if changed is self._changed:
                await changed.wait()

    def _status_of(self, service: str) -> _Response.ServingStatus:
        if service not in self._services:
            return _Response.SERVICE_UNKNOWN
        return _Response.SERVING if self._is_serving else _Response.NOT_SERVING


class Reflection:
    """Describes the services with these names. Their messages are in messages.pool."""

    def __init__(self, services: Iterable[str]) -> None:
        self._services = sorted(services)

    async def server_reflection_info(
        self, requests: AsyncIterator[reflection.ServerReflectionRequest], caller: Caller
    ) -> AsyncIterator[reflection.ServerReflectionResponse]:
        async for request in requests:
            response = reflection.ServerReflectionResponse(valid_host=request.host)
            # Copy the encoded bytes, because the request may have the class of the other version.
            response.original_request.MergeFromString(request.SerializeToString())
            self._fill(request, response)
            yield response

    def _fill(
        self,
        request: reflection.ServerReflectionRequest,
        response: reflection.ServerReflectionResponse,
    ) -> None:
        kind = request.WhichOneof("message_request")
        if kind == "list_services":
            for name in self._services:
                response.list_services_response.service.add().name = name
            return
        try:
            if kind == "file_by_filename":
                file = pool.FindFileByName(request.file_by_filename)
            elif kind == "file_containing_symbol":
                file = pool.FindFileContainingSymbol(request.file_containing_symbol)
            elif kind == "all_extension_numbers_of_type":
                name = request.all_extension_numbers_of_type
                response.all_extension_numbers_response.base_type_name = pool.FindMessageTypeByName(
                    name
                ).full_name
                return
            else:  # the other queries concern protobuf extensions, which the gateway does not use
                raise KeyError(kind)
        except KeyError:
            response.error_response.error_code = Status.NOT_FOUND
            response.error_response.error_message = NOT_FOUND
            return
        files: dict[str, bytes] = {}
        _collect(file, files)
        response.file_descriptor_response.file_descriptor_proto.extend(files.values())


def _collect(file: FileDescriptor, files: dict[str, bytes]) -> None:
    """Adds the file and everything that it imports to `files`, as encoded FileDescriptorProtos."""
    if file.name in files:
        return
    files[file.name] = file.serialized_pb
    for imported in file.dependencies:
        _collect(imported, files)
