"""The calls about tokens, for asyncio: names, results and errors of the threaded client."""

from abc import ABC, abstractmethod
from collections.abc import Sequence

from metastore.client import tokens
from metastore.client.results import BatchResult, decode_only
from metastore.client.tokens import Prefixes, TokenInfo, TokenList
from metastore.transport.protocol.schema import Operation


class TokenCalls(ABC):
    """Only the administrator may make these calls."""

    @abstractmethod
    async def _do(
        self, operations: Sequence[Operation], timeout_s: float | None
    ) -> list[BatchResult]: ...

    async def token_add(
        self,
        user: str,
        public_key: str,
        *,
        read: Prefixes = (),
        write: Prefixes = (),
        timeout_s: float | None = None,
    ) -> TokenInfo:
        """Adds a token for a user. See metastore.Client.token_add."""
        results = await self._do([tokens.add(user, public_key, read, write)], timeout_s)
        return decode_only(results, TokenList).tokens[0]

    async def tokens(self, *, timeout_s: float | None = None) -> tuple[TokenInfo, ...]:
        """Returns all tokens, sorted by user and id."""
        return decode_only(await self._do([tokens.list_all()], timeout_s), TokenList).tokens

    async def token_revoke(
        self, user: str, token_id: int | None = None, *, timeout_s: float | None = None
    ) -> tuple[TokenInfo, ...]:
        """Revokes one token of a user, or all of them. See metastore.Client.token_revoke."""
        results = await self._do([tokens.revoke(user, token_id)], timeout_s)
        return decode_only(results, TokenList).tokens
