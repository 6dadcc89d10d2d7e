"""Which cluster a client talks to: the endpoints and keys given, or those of the environment.

Opens no socket.
"""

import os
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from metastore.client.connections.client_keys import ClientSecurity, read_security
from metastore.client.errors import InvalidRequest
from metastore.transport.addresses import parse_connect_address
from metastore.transport.encryption.tokens import is_url
from metastore.transport.errors import BadAddress

DEFAULT_ENDPOINT = "tcp://127.0.0.1:7002"
# The variables of the `metastore` command, see command/main.py
ENDPOINTS_VARIABLE = "METASTORE_ENDPOINTS"
KEY_FILE_VARIABLE = "METASTORE_CLIENT_KEY_FILE"
SERVER_KEYS_VARIABLE = "METASTORE_CLIENT_SERVER_KEYS"


@dataclass(frozen=True, slots=True)
class Target:
    endpoints: Sequence[str]  # at least one
    security: ClientSecurity | None  # None if nothing is encrypted


def find_target(
    endpoints: str | Sequence[str] | None,
    key_file: str | os.PathLike[str] | None,
    server_keys: str | Sequence[str],
) -> Target:
    """The arguments are those of Client. The variables for keys count only if the endpoints come
    from the environment, too: they are about that cluster. Raises InvalidRequest."""
    if endpoints is None:
        # Spaces separate as well as commas: the command takes both.
        endpoints = os.environ.get(ENDPOINTS_VARIABLE, "").split() or DEFAULT_ENDPOINT
        key_file = key_file or os.environ.get(KEY_FILE_VARIABLE)
        variable = os.environ.get(SERVER_KEYS_VARIABLE, "")
        server_keys = server_keys or ",".join(variable.split())
    return Target(parse_endpoints(endpoints), read_security(key_file, server_keys))


def parse_endpoints(endpoints: str | Sequence[str]) -> list[str]:
    """Raises InvalidRequest if an endpoint is no address, and if there is none."""
    is_several = hasattr(endpoints, "__iter__") and not isinstance(endpoints, str | bytes)
    texts: list[Any] = list(endpoints) if is_several else [endpoints]
    if not all(isinstance(text, str) for text in texts):
        text = f"endpoints must be addresses such as {DEFAULT_ENDPOINT}, in a str or a list of str"
        raise InvalidRequest(f"{text}, not {endpoints!r}")
    if any(map(is_url, texts)):  # the error below would quote the token
        raise InvalidRequest("endpoints: expected addresses, not a URL")
    parts = [part.strip() for text in texts for part in text.split(",") if part.strip()]
    if not parts:
        raise InvalidRequest(f"endpoints is empty; name at least one, such as {DEFAULT_ENDPOINT}")
    try:
        return [str(parse_connect_address(part)) for part in parts]
    except BadAddress as error:
        raise InvalidRequest(f"endpoints: {error}") from None
