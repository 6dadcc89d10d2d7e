"""The identity of a caller, and the interface through which node_client.py gets it."""

from typing import NamedTuple, Protocol

from metastore.etcd.calls import Caller
from metastore.transport.protocol import auth_ops
from metastore.transport.protocol.envelope import ReadLevel
from metastore.transport.protocol.schema import Operation


class Identity(NamedTuple):
    """A caller as the node identifies it. `user` is "" for an anonymous caller. `token_key` is the
    public key of a token of `metastore token create`."""

    user: str
    auth_revision: int
    token_key: str = ""

    @property
    def header(self) -> Operation:
        if self.token_key:
            return auth_ops.as_token(self.token_key)
        return auth_ops.as_user(self.user, self.auth_revision)


NOBODY = Identity("", 0)


class Access(Protocol):
    """Identifies callers. Implemented by authenticator.py."""

    async def identity_of(
        self, caller: Caller, level: ReadLevel = ReadLevel.LINEARIZABLE
    ) -> Identity:
        """Returns the user of the caller. LOCAL accepts the data of the own node, so no leader is
        needed. Raises ApiError if the token is not valid."""
        ...

    def known_or_none(self, caller: Caller) -> Identity | None:
        """Returns the user of the caller, or None if `identity_of` has to ask the cluster."""
        ...

    async def refresh(self, level: ReadLevel = ReadLevel.LINEARIZABLE) -> None:
        """Reads the auth state again, because users or roles have changed."""
        ...
