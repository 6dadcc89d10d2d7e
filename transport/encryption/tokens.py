"""The text of a token, and the URL that gives an application its token and the cluster's addresses.

    metastore://TOKEN@a,b,c

TOKEN is base64url without padding of: the private key of the token, the cluster's public key, and a
CRC-32 of both. During a rotation of the secret, the cluster's next public key follows the current
one. No repr and no error contains a token or any other part of a URL.
"""

import base64
import re
import zlib
from collections.abc import Sequence
from typing import NamedTuple

from zmq.utils import z85

from metastore.transport.encryption.curve_keys import KEY_BYTES, Keys, keys_of
from metastore.transport.errors import UrlInvalid

SCHEME = "metastore://"
_CHECKSUM_BYTES = 4
_URL_CHARACTERS_MAX = 4096
# The two lengths belong to tokens with one and with two public keys.
_TOKEN = re.compile(r"[A-Za-z0-9_-]{91}|[A-Za-z0-9_-]{134}")
# No part of a host name is longer, and every token is. So a token is never taken for an address.
_TOO_LONG_FOR_A_HOST = re.compile(r"[A-Za-z0-9_-]{64}")
_FORM = f"the URL must have the form {SCHEME}TOKEN@HOST,HOST; `metastore token create` prints one"


class Token(NamedTuple):
    """The key pair of an application, and the public keys (Z85) of the cluster, the oldest
    first."""

    keys: Keys
    cluster_keys: tuple[str, ...]


class Url(NamedTuple):
    """The parts of a URL. `token` is None for a cluster without a secret."""

    token: Token | None
    addresses: tuple[str, ...]


def format_url(token: Token, addresses: Sequence[str]) -> str:
    """Returns the URL. Each address is HOST or HOST:PORT, with or without tcp://."""
    data = b"".join(z85.decode(key) for key in (token.keys.secret, *token.cluster_keys))
    text = base64.urlsafe_b64encode(data + _checksum(data)).rstrip(b"=").decode()
    return f"{SCHEME}{text}@{','.join(at.removeprefix('tcp://') for at in addresses)}"


def is_url(text: str) -> bool:
    """Returns whether the text is meant as a URL, or may contain a token. Such a text must not be
    treated as an address, because errors and logs quote addresses."""
    return "@" in text or SCHEME in text or _TOO_LONG_FOR_A_HOST.search(text) is not None


def without_tokens(message: str) -> str:
    """Returns the message with a placeholder for each token, for errors that quote their input."""
    # A URL that was taken for a path has only one slash.
    return re.sub(
        rf"(?<={SCHEME[:-1]})(/?){_TOO_LONG_FOR_A_HOST.pattern}[\w-]*", r"\1<token>", message
    )


def without_secrets(message: str) -> str:
    """Like `without_tokens`, and also hides a secret that was given instead of its file name."""
    return re.sub(r"\b[0-9a-fA-F]{64}\b", "<secret>", without_tokens(message))


def parse_url(url: str) -> Url:
    """Returns the parts of a URL, without checking the addresses. Raises UrlInvalid."""
    url = url.strip()
    text, at, hosts = url.removeprefix(SCHEME).rpartition("@")
    addresses = tuple(filter(None, map(str.strip, hosts.removesuffix("/").split(","))))
    if not url.startswith(SCHEME) or not addresses or is_url(hosts):
        raise UrlInvalid(_FORM)
    return Url(_parse_token(text) if at else None, addresses)


def token_or_none(text: str) -> Token | None:
    """Returns the token, or None if the text is not a token. The text can also be the whole URL, or
    "Bearer TOKEN" as in HTTP."""
    if len(text) > _URL_CHARACTERS_MAX:
        return None
    try:
        token = text.strip().removeprefix("Bearer ").removeprefix(SCHEME).partition("@")[0]
        return _parse_token(token)
    except UrlInvalid:
        return None


def _parse_token(text: str) -> Token:
    data = base64.urlsafe_b64decode(text + "==") if _TOKEN.fullmatch(text) else b""
    data, checksum = data[:-_CHECKSUM_BYTES], data[-_CHECKSUM_BYTES:]
    if checksum != _checksum(data):
        raise UrlInvalid("the token in the URL is incomplete or damaged; copy the whole URL again")
    private, *public = (data[at : at + KEY_BYTES] for at in range(0, len(data), KEY_BYTES))
    return Token(keys_of(private), tuple(z85.encode(key).decode() for key in public))


def _checksum(data: bytes) -> bytes:
    return zlib.crc32(data).to_bytes(_CHECKSUM_BYTES, "big")
