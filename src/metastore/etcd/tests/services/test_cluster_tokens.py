"""The tokens of `metastore token create` at a gateway whose own node lags."""

import asyncio
from collections.abc import Sequence
from typing import Any

from metastore.etcd.access.authenticator import INVALID_TOKEN
from metastore.etcd.calls import Caller
from metastore.etcd.tests.services.auth_link import AuthLink, Gateway, outcome
from metastore.transport.encryption.curve_keys import new_keys
from metastore.transport.encryption.tokens import Token, format_url
from metastore.transport.protocol.auth_ops import AuthAction, Permission, auth
from metastore.transport.protocol.envelope import ReadLevel
from metastore.transport.protocol.schema import Operation, put, range_

KEYS = new_keys()
CALLER = Caller(format_url(Token(KEYS, (new_keys().public,)), ["a"]))
ADD = auth(AuthAction.TOKEN_ADD, "web", KEYS.public, ((int(Permission.READWRITE), b"k", b""),))


class LaggingLink(AuthLink):
    """Local reads go to `own_node`, which gets only the operations that a test applies there."""

    def __init__(self) -> None:
        super().__init__()
        self.own_node = AuthLink()

    async def _perform(self, operations: Sequence[Operation], *how: Any) -> Sequence[Sequence[Any]]:
        return (self.own_node if how[0] == ReadLevel.LOCAL else self).apply(*operations)


def test_a_new_token_works_at_once_for_local_reads() -> None:
    link = Gateway(LaggingLink()).link
    link.apply(ADD, put(b"k", b"v"))
    result = asyncio.run(link.ask(CALLER, range_(b"k"), level=ReadLevel.LOCAL))
    assert result[2][0][1] == b"v"


async def test_a_revoked_token_cannot_write_although_the_own_node_still_knows_it() -> None:
    link = LaggingLink()
    Gateway(link)
    for node in (link, link.own_node):
        node.apply(ADD)
    await link.ask(CALLER, range_(b"k"), level=ReadLevel.LOCAL)
    link.apply(auth(AuthAction.TOKEN_REVOKE, "web", 0))
    assert await outcome(link.ask(CALLER, put(b"k", b"v"))) == (16, INVALID_TOKEN)
