"""A real etcd and a node with its gateway, and one gRPC client for both."""

from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Any

import grpc
from google.protobuf import message_factory

from integration.support.etcd_process import EtcdProcess
from integration.support.gateways import GatewayCluster
from metastore.etcd.protocol.messages import pool

STATUS_TIMEOUT_S = 20.0
_METHODS = {
    method.name.lower(): method
    for symbol in ("etcdserverpb.KV", "v3lockpb.Lock", "v3electionpb.Election")
    for service in pool.FindFileContainingSymbol(symbol).services_by_name.values()
    for method in service.methods
}


def stub(channel: Any, name: str) -> Any:
    """Returns the function that calls a method, whose name is like LeaseGrant or lease_grant."""
    method = _METHODS[name.replace("_", "").lower()]
    kinds = ("unary", "stream")
    return getattr(channel, f"{kinds[method.client_streaming]}_{kinds[method.server_streaming]}")(
        f"/{method.containing_service.full_name}/{method.name}",
        lambda request: request.SerializeToString(),
        message_factory.GetMessageClass(method.output_type).FromString,
    )


class Endpoint:
    """A connection to etcd or to a gateway. `tokens` contains the token of each user."""

    def __init__(self, url: str) -> None:
        self.url, self.host = url, url.removeprefix("http://")
        self.tokens = {"liar": "a token that was never issued"}
        self._channel = grpc.insecure_channel(self.host, [("grpc.max_receive_message_length", -1)])

    def stream(self, method: str, *requests: Any, who: str = "") -> Iterator[Any]:
        """Yields the responses. An error is the last one, as (code, text)."""
        metadata = [("token", self.tokens[who])] if who else []
        call = stub(self._channel, method)
        takes_stream = isinstance(call, grpc.StreamStreamMultiCallable)
        try:
            result = call(
                iter(requests) if takes_stream else requests[0], STATUS_TIMEOUT_S, metadata
            )
            yield from result if isinstance(result, Iterator) else (result,)
        except grpc.RpcError as error:
            yield error.code().value[0], error.details()

    def ask(self, method: str, request: Any, who: str = "") -> Any:
        """Returns the first response without its ids. Stores a new token for its user."""
        response = without_ids(next(self.stream(method, request, who=who)))
        if hasattr(response, "token"):
            self.tokens[request.name], response.token = response.token, "a token"
        return response

    def close(self) -> None:
        self._channel.close()


def without_ids(response: Any) -> Any:
    """Replaces the ids and the term of a header by 1, if they are set."""
    if not isinstance(response, tuple) and response.HasField("header"):
        for name in ("cluster_id", "member_id", "raft_term"):
            setattr(response.header, name, int(getattr(response.header, name) > 0))
    return response


@contextmanager
def both_systems(
    folder: Path, engine: str = "memory", auth_token: str = "simple"
) -> Iterator[tuple[Endpoint, ...]]:
    """Yields the endpoints of a new etcd and of a new node, in this order."""
    ours = ("--sync", "never", "--etcd-version", "3.5.1", "--etcd-bcrypt-cost", "4")
    with ExitStack() as stack:
        node = GatewayCluster(folder, 1, (*ours, "--etcd-auth-token", auth_token), engine)
        stack.callback(node.end)
        node.start()
        etcd = EtcdProcess(folder, ("--bcrypt-cost", "4", "--auth-token", auth_token))
        stack.callback(etcd.stop)
        node.wait_for_gateways(1)
        urls = (f"http://127.0.0.1:{etcd.port}", node.urls[1])
        yield tuple(stack.enter_context(closing(Endpoint(url))) for url in urls)
