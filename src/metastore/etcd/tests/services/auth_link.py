"""A link that sends requests as the user of the caller, like NodeClient, to a state machine."""

from collections.abc import Coroutine, Sequence
from typing import Any

from metastore.etcd.access.authenticator import Authenticator
from metastore.etcd.access.passwords import Passwords
from metastore.etcd.calls import ApiError, Caller
from metastore.etcd.node_client import NodeClient
from metastore.etcd.protocol.messages import rpc
from metastore.etcd.services.auth import AuthService
from metastore.etcd.tests.services.engine_link import EngineLink
from metastore.transport.protocol.schema import Operation

CHEAP = 4  # bcrypt's least cost


class AuthLink(EngineLink):
    ask = NodeClient.ask
    ask_all = NodeClient.ask_all
    ask_as_gateway = NodeClient.ask_as_gateway
    check = NodeClient.check
    security = None

    def __init__(self) -> None:
        super().__init__()
        self.access: Any = None
        self.performed: list[Operation] = []

    async def _perform(self, operations: Sequence[Operation], *_: Any) -> Sequence[Sequence[Any]]:
        self.performed.append(operations[-1])
        return self.apply(*operations)


class Gateway:
    """One gateway. `other` returns another gateway of the same store, with its own cache."""

    def __init__(self, link: AuthLink) -> None:
        self.link = link
        self.access = Authenticator(link, passwords=Passwords(CHEAP))
        link.access = self.access
        self.service = AuthService(link, self.access)

    def other(self) -> "Gateway":
        link = AuthLink()
        link.state = self.link.state
        link._index = 1_000_000
        return Gateway(link)

    async def log_in(self, name: str, password: str) -> Caller:
        request = rpc.AuthenticateRequest(name=name, password=password)
        return Caller((await self.service.authenticate(request, Caller())).token)

    async def with_root(self) -> Caller:
        """Enables auth for root (password "r") and ann (password "a", no permissions)."""
        nobody, service = Caller(), self.service
        for name in ("root", "ann"):
            await service.user_add(rpc.AuthUserAddRequest(name=name, password=name[0]), nobody)
        grant = rpc.AuthUserGrantRoleRequest(user="root", role="root")
        await service.user_grant_role(grant, nobody)
        await service.auth_enable(rpc.AuthEnableRequest(), nobody)
        return await self.log_in("root", "r")


async def outcome(call: Coroutine[Any, Any, Any]) -> Any:
    """Returns the reply of the call, or (code, text) of its error."""
    try:
        return await call
    except ApiError as error:
        return (int(error.code), error.message)
