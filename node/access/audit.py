"""The audit log: records each administrative action and the user who performed it.

The request handler calls `watch` for every request. The line is written together with the reply, so
redirected and failed requests are not logged. Commands that modify the directory of a stopped node
leave a note there, which the node logs at its next start.
"""

import json
import os
import pwd
from collections.abc import Callable, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Any

from metastore.base.private_files import opener
from metastore.node.logs import Logger
from metastore.node.replies import DecodedRequest, Replies
from metastore.transport.client_socket import FOLDER_USER, OWN_GATEWAY
from metastore.transport.protocol import schema
from metastore.transport.protocol.administration import actions_of, shortened, shown_grants_of
from metastore.transport.protocol.auth_ops import TokenAdd, TokenHeader, TokensOk, UserHeader
from metastore.transport.protocol.operations import Header, Operation
from metastore.transport.protocol.results import Failure

ANYBODY = "(anybody)"  # the name in the audit log for an unauthenticated client
ADMINISTRATOR = "(administrator)"
UNKNOWN = "(unknown token)"
IDS_SHOWN_MAX = 16  # maximum number of token IDs per log line; a longer line would be truncated
# Offline commands record their actions in this file in the data directory. The node logs and
# removes them at its next start.
NOTE_FILE = "administration.log"


class AuditLog:
    """`is_node` returns whether a key comes from the secret, and is None without a secret."""

    def __init__(
        self,
        is_node: Callable[[str], bool] | None,
        user_of_token: Callable[[str], str | None],
        replies: Replies,
        logger: Logger,
    ) -> None:
        self._is_node = is_node
        self._user_of_token = user_of_token
        self._replies = replies
        self._log = logger

    def watch(self, request: DecodedRequest, key: str) -> None:
        """Logs the request when it gets its reply. `key` is the public key of its connection."""
        # The user is looked up now, because the request can revoke its own token.
        sender = self._sender(key, request.operations)
        self._replies.observe(request.waiter, partial(self._on_reply, request.operations, sender))

    def on_backup(self, key: str, user: str) -> None:
        """`user` is the caller that a gateway has named, or ""."""
        sender = self._sender(key, [UserHeader(user, 0, 0)] if user else ())
        self._log.administration(action="backup", outcome="requested", **sender)

    def _sender(self, key: str, operations: Sequence[Operation]) -> dict[str, str]:
        """Returns `who`, and in `via` how the node knows this. No user can choose `via`."""
        if key == FOLDER_USER:
            return {"who": ADMINISTRATOR, "via": "folder"}
        if self._is_node is not None and not self._is_node(key):
            return {"who": shortened(self._user_of_token(key) or UNKNOWN), "via": "token"}
        named = self._named_user(operations)
        # Without encryption, any client can claim any user name.
        if self._is_node is None and key != OWN_GATEWAY:
            return {"who": ANYBODY, "via": "plaintext"} | ({"claimed": named} if named else {})
        if self._is_node is not None and not named:
            return {"who": ADMINISTRATOR, "via": "secret"}
        return {"who": named or ANYBODY, "via": "gateway"}

    def _named_user(self, operations: Sequence[Operation]) -> str:
        """Returns the user in the header that a gateway adds, or "" if there is no such header."""
        for header in operations[:2]:
            if isinstance(header, UserHeader):
                return shortened(header.user or ANYBODY)
            if isinstance(header, TokenHeader):
                return shortened(self._user_of_token(header.key) or UNKNOWN)
        return ""

    def _on_reply(
        self, operations: Sequence[Operation], sender: dict[str, str], data: bytes | None
    ) -> None:
        """`data` are the encoded results, or None if the outcome is unknown."""
        answered = [one for one in operations if not isinstance(one, Header)]
        if not any(any(actions_of(one)) for one in answered):
            return  # none of the operations is audited (for example, a node's registration)
        results: Sequence[object] = [None] * len(answered)
        if data is not None:
            with suppress(schema.MalformedResults):
                results = schema.decode_results(operations, data)
        # A request that was refused as a whole has only one result.
        for operation, result in zip(answered, results, strict=False):
            more: dict[str, Any] = {"outcome": "unknown" if result is None else "done"}
            if isinstance(result, TokensOk):
                more["token_ids"] = [token.id for token in result.tokens[:IDS_SHOWN_MAX]]
                # Log all grants, because a new token also has its user's existing permissions.
                if isinstance(operation, TokenAdd):
                    more["grants"] = shown_grants_of(result.tokens[0])
            for fields in () if isinstance(result, Failure) else actions_of(operation):
                self._log.administration(**(fields | sender | more))


def user_name(user_id: int) -> str:
    """Returns the name of an operating system user. In a container, it often has only a number."""
    try:
        return pwd.getpwuid(user_id).pw_name
    except KeyError:
        return str(user_id)


def leave_note(data_dir: Path, action: str, **fields: str) -> None:
    """Records an administrative action of this process for the node's audit log. Raises OSError."""
    who, at = user_name(os.getuid()), datetime.now(UTC).isoformat(timespec="seconds")
    if sudo_user := os.environ.get("SUDO_USER"):
        fields["sudo_user"] = sudo_user
    note = {"action": action, "who": who, "via": "command", "outcome": "done", "at": at, **fields}
    with open(data_dir / NOTE_FILE, "a", opener=opener) as file:
        file.write(json.dumps(note) + "\n")


def log_notes(data_dir: Path, logger: Logger) -> None:
    """Logs the notes of `leave_note`, and removes them."""
    file = data_dir / NOTE_FILE
    try:
        for line in file.read_text().splitlines():
            logger.administration(**json.loads(line))
        file.unlink()
    except FileNotFoundError:
        pass
    except (OSError, ValueError, TypeError) as error:
        logger.warning("cannot read a pending audit record", file=str(file), error=str(error))
