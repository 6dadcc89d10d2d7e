"""Users, roles and tokens, compared with a real etcd: the same steps must give the same responses.

MetaStore's services run in front of one node and are called directly. etcd is called through gRPC.
"""

import asyncio
from collections.abc import Callable, Coroutine, Iterable
from pathlib import Path
from typing import Any

import grpc
import pytest
import zmq
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import rsa
from etcd_process import EtcdProcess
from node_processes import NodeProcesses
from services.auth_steps import LIAR, NOBODY, add, change, everything, get, give, log_in

from metastore.etcd.access.authenticator import INVALID_TOKEN, Authenticator
from metastore.etcd.calls import ApiError, Caller, Method, methods
from metastore.etcd.node_client import NodeClient
from metastore.etcd.protocol.messages import rpc
from metastore.etcd.services.auth import AuthService
from metastore.etcd.services.kv import KvService
from metastore.etcd.services.lease import LeaseService

START_S = 10.0
ANSWER_S = 20.0
WRONG = "a token that nobody gave out"

Answer = Any  # a message, or (code, text)


class Etcd:
    """A real etcd, accessed without generated gRPC stubs."""

    def __init__(self, port: int, table: Iterable[Method]) -> None:
        self.tokens: dict[str, str] = {LIAR: WRONG}
        self._channel = grpc.insecure_channel(f"127.0.0.1:{port}")
        self._stubs = {
            method.handler.__name__: self._channel.unary_unary(
                method.path,
                request_serializer=method.request_class.SerializeToString,
                response_deserializer=method.reply_class.FromString,
            )
            for method in table
            if not method.takes_stream and not method.sends_stream
        }

    async def ask(self, method: str, request: Any, token: str) -> Answer:
        metadata = [("token", token)] if token else []
        call = self._stubs[method]
        try:
            return await asyncio.to_thread(call, request, timeout=ANSWER_S, metadata=metadata)
        except grpc.RpcError as error:
            return (error.code().value[0], error.details())

    def close(self) -> None:
        self._channel.close()


class Gateway:
    """MetaStore's services in front of a node, with the authentication of callers."""

    def __init__(self, node: NodeProcesses, context: Any, spec: str = "simple") -> None:
        self.tokens: dict[str, str] = {LIAR: WRONG}
        places = [node.address(1, name) for name in ("client", "status")]
        self.link = NodeClient(*places, context=context)
        self.access = self.link.access = Authenticator(self.link, spec)
        services = (
            ("etcdserverpb.KV", KvService(self.link)),
            ("etcdserverpb.Lease", LeaseService(self.link)),
            ("etcdserverpb.Auth", AuthService(self.link, self.access)),
        )
        self.table = list(methods(services))
        self._handlers = {method.handler.__name__: method.handler for method in self.table}

    async def ask(self, method: str, request: Any, token: str) -> Answer:
        # Encodes and decodes both messages, so that invalid content is detected.
        request = type(request).FromString(request.SerializeToString())
        try:
            reply = await self._handlers[method](request, Caller(token))
        except ApiError as error:
            return (int(error.code), error.message)
        return type(reply).FromString(reply.SerializeToString())

    async def close(self) -> None:
        self.access.passwords.close()
        await self.link.close()


async def take(system: Etcd | Gateway, who: str, method: str, request: Any) -> Answer:
    """Performs a step. Returns the response without unavoidable differences, and stores a new token
    for its user.
    """
    answer = await system.ask(method, request, system.tokens[who] if who else "")
    if isinstance(answer, tuple):
        return answer
    for name in ("cluster_id", "member_id", "raft_term"):
        setattr(answer.header, name, int(getattr(answer.header, name) > 0))
    if method == "authenticate":
        system.tokens[request.name] = answer.token
        answer.token = "a token"
    return answer


def play(node: NodeProcesses, body: Callable[[Any], Coroutine[Any, Any, None]]) -> None:
    """Runs the body with a function that creates gateways for the node."""

    async def main() -> None:
        context: zmq.Context[zmq.Socket[bytes]] = zmq.Context()
        made: list[Gateway] = []

        async def gateway(spec: str = "simple") -> Gateway:
            made.append(Gateway(node, context, spec))
            await made[-1].link.start(START_S)
            return made[-1]

        try:
            await body(gateway)
        finally:
            for one in made:
                await one.close()
            context.term()

    asyncio.run(main())


def one_node(make_cluster: Any) -> NodeProcesses:
    node: NodeProcesses = make_cluster(1, ("--sync", "never"))
    node.start()
    node.leader()
    return node


@pytest.mark.long
def test_requests_about_users_roles_and_tokens_get_the_same_replies_as_from_etcd(
    make_cluster: Any, tmp_path: Path
) -> None:
    etcd_process = EtcdProcess(tmp_path)

    async def body(gateway: Any) -> None:
        ours = await gateway()
        etcd = Etcd(etcd_process.port, ours.table)
        refused_count = 0
        try:
            for number, step in enumerate(steps := everything()):
                expected, answer = await take(etcd, *step), await take(ours, *step)
                assert answer == expected, (number, step)
                refused_count += isinstance(answer, tuple)
        finally:
            etcd.close()
        assert len(steps) / 5 < refused_count < len(steps) * 4 / 5

    try:
        play(one_node(make_cluster), body)
    finally:
        etcd_process.stop()


async def with_users(gateway: Gateway) -> None:
    """Creates root with the password "r" and ann with "a", enables authentication, and logs both
    in.
    """
    for step in (
        *((NOBODY, "user_add", add(name, name[0])) for name in ("root", "ann")),
        (NOBODY, "user_grant_role", give("root", "root")),
        (NOBODY, "auth_enable", rpc.AuthEnableRequest()),
        log_in("root", "r"),
        log_in("ann", "a"),
    ):
        assert not isinstance(await take(gateway, *step), tuple), step


def test_a_token_is_valid_on_every_gateway_until_its_user_changes(make_cluster: Any) -> None:
    myself = rpc.AuthUserGetRequest(name="ann")

    async def body(gateway: Any) -> None:
        one, two = await gateway(), await gateway()
        await with_users(one)
        two.tokens |= one.tokens
        assert not isinstance(await take(two, "ann", "user_get", myself), tuple)
        assert (await take(two, "ann", "range", get(b"k")))[0] == 7
        # The first gateway changes a user. The second gateway has no news of the change when it
        # gets the next request.
        await take(one, "root", "user_change_password", change("ann", "b"))
        assert await take(two, "ann", "user_get", myself) == (16, INVALID_TOKEN)
        assert not isinstance(await take(two, *log_in("ann", "b")), tuple)
        one.tokens |= two.tokens
        assert not isinstance(await take(one, "ann", "user_get", myself), tuple)
        await take(two, "root", "auth_disable", rpc.AuthDisableRequest())
        assert await take(one, "ann", "user_get", myself) == (16, INVALID_TOKEN)
        assert not isinstance(await take(one, NOBODY, "range", get(b"k")), tuple)

    play(one_node(make_cluster), body)


def test_etcd_and_metastore_accept_the_jwts_of_each_other(
    make_cluster: Any, tmp_path: Path
) -> None:
    key = rsa.generate_private_key(65537, 2048)
    form = serialization.PrivateFormat.TraditionalOpenSSL
    pem = key.private_bytes(serialization.Encoding.PEM, form, serialization.NoEncryption())
    (tmp_path / "key").write_bytes(pem)
    spec = f"jwt,priv-key={tmp_path}/key,sign-method=RS256,ttl=10m"
    etcd_process = EtcdProcess(tmp_path, ("--auth-token", spec))

    async def body(gateway: Any) -> None:
        ours = await gateway(spec)
        etcd = Etcd(etcd_process.port, ours.table)
        try:
            for system in (etcd, ours):
                await with_users(system)
            etcd.tokens, ours.tokens = ours.tokens, etcd.tokens
            for system in (etcd, ours):
                reply = await take(system, "root", "user_get", rpc.AuthUserGetRequest(name="root"))
                assert list(reply.roles) == ["root"]
                denied = await take(system, "ann", "range", get(b"k"))
                assert denied == (7, "etcdserver: permission denied")
        finally:
            etcd.close()

    try:
        play(one_node(make_cluster), body)
    finally:
        etcd_process.stop()
