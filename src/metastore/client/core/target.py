"""Determines which cluster a client connects to, from its arguments or environment variables."""

import os
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from metastore.base import redirection
from metastore.base.trusted_paths import FilePath
from metastore.client.connections.client_keys import ClientSecurity, read_security
from metastore.client.errors import InvalidRequest
from metastore.transport.addresses import DEFAULT_ADDRESS, parse_node_address
from metastore.transport.encryption.tokens import Url, is_url, parse_url
from metastore.transport.errors import BadAddress, UrlInvalid

# The variables of the `metastore` command
ENDPOINTS_VARIABLE = "METASTORE_ENDPOINTS"
SECRET_FILE_VARIABLE = "METASTORE_SECRET_FILE"
URL_VARIABLE = "METASTORE_URL"


@dataclass(frozen=True, slots=True)
class Target:
    endpoints: Sequence[str]  # the node addresses that clients connect to; never empty
    security: ClientSecurity | None  # None if the connections are unencrypted


def find_target(
    endpoints: str | Sequence[str] | Target | None, secret_file: FilePath | None
) -> Target:
    """The arguments are those of Client. The variables count only without `endpoints`, because they
    may describe another cluster. Raises InvalidRequest."""
    if isinstance(endpoints, Target):
        return endpoints
    if endpoints is None and (url := url_of_environment_or_none()):
        return _target_of(url, secret_file)
    if endpoints is None:
        # Spaces separate as well as commas: the command takes both.
        endpoints = os.environ.get(ENDPOINTS_VARIABLE, "").split() or DEFAULT_ADDRESS
        secret_file = secret_file or os.environ.get(SECRET_FILE_VARIABLE)
    if isinstance(endpoints, str) and is_url(endpoints):
        return _target_of(_parsed(endpoints, "endpoints"), secret_file)
    return Target(parse_endpoints(endpoints), read_security(secret_file))


def url_of_environment_or_none() -> Url | None:
    """Returns the parts of METASTORE_URL. Raises InvalidRequest."""
    text = redirection.active.url() if redirection.active else os.environ.get(URL_VARIABLE)
    return _parsed(text, URL_VARIABLE) if text else None


def _parsed(url: str, source: str) -> Url:
    try:
        return parse_url(url)
    except UrlInvalid as error:
        raise InvalidRequest(f"{source}: {error}") from None


def _target_of(url: Url, secret_file: FilePath | None) -> Target:
    # A secret that is also given must not turn a restricted application into the administrator.
    security = ClientSecurity(url.token) if url.token else read_security(secret_file)
    return Target(parse_endpoints(url.addresses), security)


def parse_endpoints(endpoints: str | Sequence[str]) -> list[str]:
    """Returns the client sockets of the nodes at these addresses. Raises InvalidRequest if an
    endpoint is not an address, and if there is none."""
    is_several = hasattr(endpoints, "__iter__") and not isinstance(endpoints, str | bytes)
    texts: list[Any] = list(endpoints) if is_several else [endpoints]
    if any(is_url(text if isinstance(text, str) else ascii(text)) for text in texts):
        # The errors below would quote the token.
        raise InvalidRequest("endpoints: pass a URL as a single str, without other addresses")
    if not all(isinstance(text, str) for text in texts):
        text = f"endpoints must be addresses such as {DEFAULT_ADDRESS}, in a str or a list of str"
        raise InvalidRequest(f"{text}, not {endpoints!r}")
    parts = [part.strip() for text in texts for part in text.split(",") if part.strip()]
    if not parts:
        raise InvalidRequest(f"endpoints is empty; specify at least one, such as {DEFAULT_ADDRESS}")
    try:
        return [parse_node_address(part).client for part in parts]
    except BadAddress as error:
        raise InvalidRequest(f"endpoints: {error}") from None
