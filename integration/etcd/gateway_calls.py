"""Calls any method of a gateway by its name, with gRPC or JSON. Messages are dicts as in JSON."""

import base64
import http.client
import json
from collections.abc import Iterable, Iterator
from contextlib import closing
from typing import Any

import grpc
from google.protobuf import json_format, message_factory

from metastore.etcd.protocol.messages import pool

CALL_S = 20.0
_REFLECTION = "grpc.reflection.v1.ServerReflection.ServerReflectionInfo"


def b64(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


class Calls:
    """Connections to the gateway at an http URL."""

    def __init__(self, url: str) -> None:
        self._host = url.removeprefix("http://")
        self._channel = grpc.insecure_channel(self._host)

    def close(self) -> None:
        self._channel.close()

    def methods(self) -> list[str]:
        """Returns the full names of all methods that the gateway itself reports."""
        listed = next(self.stream(_REFLECTION, [{"list_services": ""}]))["list_services_response"]
        services = (pool.FindServiceByName(service["name"]) for service in listed["service"])
        return [method.full_name for service in services for method in service.methods]

    def stream(self, name: str, requests: Iterable[Any], token: str = "") -> Iterator[Any]:
        """Yields the responses of a gRPC call. An error is the last one, as {"message", "code"}."""
        method = pool.FindMethodByName(name)
        request_class, reply_class = map(
            message_factory.GetMessageClass, (method.input_type, method.output_type)
        )
        path = f"/{method.containing_service.full_name}/{method.name}"
        call = self._channel.stream_stream(
            path, request_class.SerializeToString, reply_class.FromString
        )
        messages = (json_format.ParseDict(request, request_class()) for request in requests)
        replies = call(messages, CALL_S, [("token", token)] if token else [])
        try:
            for reply in replies:
                yield json_format.MessageToDict(reply, preserving_proto_field_name=True)
        except grpc.RpcError:
            yield {"message": replies.details(), "code": replies.code().value[0]}
        finally:
            replies.cancel()

    def call(self, name: str, request: Any, token: str = "") -> Any:
        """Returns the first response of a gRPC call."""
        return next(self.stream(name, [request], token))

    def fetch(self, path: str, body: Any = None, token: str = "") -> tuple[int, str]:
        """Returns the HTTP status and the first line of the response. None as the body is a GET."""
        verb, data = ("GET", None) if body is None else ("POST", json.dumps(body))
        with closing(http.client.HTTPConnection(self._host, timeout=CALL_S)) as connection:
            connection.request(verb, path, data, {"Authorization": token} if token else {})
            response = connection.getresponse()
            return response.status, response.readline().decode()
