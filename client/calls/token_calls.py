"""Calls about tokens: add, list and revoke them. Only the administrator may make these calls."""

from metastore.client import tokens
from metastore.client.calls.caller import Caller
from metastore.client.results import decode_only
from metastore.client.tokens import Prefixes, TokenInfo, TokenList


class TokenCalls(Caller):
    """Calls about tokens. They raise PermissionDenied unless the client has the cluster secret, or
    a token of a user with the role root."""

    def token_add(
        self,
        user: str,
        public_key: str,
        *,
        read: Prefixes = (),
        write: Prefixes = (),
        timeout_s: float | None = None,
    ) -> TokenInfo:
        """Adds a token for a user. The token works at once, on every node.

        public_key: the public half of the token, in Z85.
        read, write: one or several prefixes of keys; "" means all keys. `write` includes reading.
            The prefixes become the permissions of the user, also for its earlier tokens. The user
            and its role of the same name are created if necessary. Without prefixes, the user must
            exist, and keeps its permissions.

        Raises RequestRefused if there are prefixes, and the user has other roles or shares its
        role with other users.
        """
        results = self._do([tokens.add(user, public_key, read, write)], timeout_s)
        return decode_only(results, TokenList).tokens[0]

    def tokens(self, *, timeout_s: float | None = None) -> tuple[TokenInfo, ...]:
        """Returns all tokens, sorted by user and id."""
        return decode_only(self._do([tokens.list_all()], timeout_s), TokenList).tokens

    def token_revoke(
        self, user: str, token_id: int | None = None, *, timeout_s: float | None = None
    ) -> tuple[TokenInfo, ...]:
        """Revokes one token of a user, or all of them if `token_id` is None. Returns the revoked
        tokens. Their open connections and watches lose their access. The user and its role stay.

        Raises RequestRefused with the `code` 5 if there is no such token.
        """
        return decode_only(self._do([tokens.revoke(user, token_id)], timeout_s), TokenList).tokens
