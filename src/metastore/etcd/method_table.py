"""Finds the methods of the services, for the gRPC server and the JSON gateway.

A service is an object with one coroutine function for each method of its descriptor, named in
snake_case (`LeaseGrant`: `lease_grant`). The function takes (request, caller) and returns the
response. A method that sends a stream is an async generator. A method that receives a stream takes
an async iterator of requests. For a frequent method, a service can also have a faster function, see
Start in calls.py.
"""

import re
from collections.abc import Iterable, Iterator

from google.protobuf import message_factory

from metastore.etcd.calls import Method
from metastore.etcd.protocol.messages import pool


def methods(services: Iterable[tuple[str, object]]) -> Iterator[Method]:
    """Yields the methods of (full name, object) pairs. Raises AttributeError if a service lacks a
    method."""
    for service, implementation in services:
        for descriptor in pool.FindServiceByName(service).methods:
            name = _snake_case(descriptor.name)
            yield Method(
                service,
                descriptor.name,
                message_factory.GetMessageClass(descriptor.input_type),
                descriptor.client_streaming,
                descriptor.server_streaming,
                getattr(implementation, name),
                getattr(implementation, f"start_{name}", None),
            )


def _snake_case(name: str) -> str:
    return re.sub(r"(?<=[a-z])(?=[A-Z])", "_", name.replace("KV", "Kv")).lower()
