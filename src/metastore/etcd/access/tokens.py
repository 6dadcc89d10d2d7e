"""Authentication tokens, which Authenticate issues and later calls present.

Read this module first. A simple token contains the user name, the revision of the user's password
and the time of issue. It is signed with the token signing key, so any gateway can verify it without
storing it. jwt_tokens.py implements the other kind of token. Neither kind contains the user's
permissions or proves that the user still exists.
"""

import base64
import binascii
import hashlib
import hmac
import secrets
from collections.abc import Sequence
from typing import NamedTuple, Protocol

import msgpack

from metastore.base.decoding import unpack
from metastore.base.etcd_options import TOKEN_TTL_S

SIGNATURE_BYTES = 32
RANDOM_BYTES = 8
TOKEN_CHARACTERS_MAX = 8192  # enough for a token with the longest allowed user name
# Ensures that no other data that may be signed with this key are valid as a token.
_PURPOSE = b"metastore simple token 1\0"


class TokenSpecInvalid(ValueError):
    """Raised if the value of --auth-token is invalid."""


class Claims(NamedTuple):
    """The contents of a token.

    The token is valid for `user` if the user's password has the revision `revision`, or an older
    revision if `is_exact` is false. It expires at `expires_at` (Unix time), unless use extends it.
    """

    user: str
    revision: int
    is_exact: bool
    expires_at: float

    def matches_password_revision(self, password_revision: int) -> bool:
        """Returns whether the token is valid for this revision of the password. 0 means that the
        user does not exist."""
        if self.is_exact:
            return 0 < password_revision == self.revision
        return 0 < password_revision <= self.revision


class TokenSubject(NamedTuple):
    """The data from which a token is made. There are two `signing_keys` during a rotation of the
    secret, and otherwise one."""

    user: str
    password_revision: int
    auth_revision: int
    signing_keys: Sequence[bytes]


class Tokens(Protocol):
    """Issues and verifies one kind of token. If a signing key is b"", no token can be issued and
    none is valid."""

    ttl_s: float
    # If True, each use of a token extends its validity by a new `ttl_s`.
    slides: bool
    needs_signing_key: bool
    # If True, a token identifies its user even while auth is disabled, as in etcd.
    outlives_auth: bool

    def issue(self, subject: TokenSubject, now_s: float) -> str:
        """Returns a new token. `now_s` is Unix time. Raises ApiError."""
        ...

    def read_or_none(self, token: str, signing_key: bytes) -> Claims | None:
        """Returns the token's claims, or None if it was tampered with or comes from another
        cluster."""
        ...


class SimpleTokens:
    """Opaque tokens. As in etcd, a token stays valid for as long as it is in use."""

    slides = True
    needs_signing_key = True
    outlives_auth = False

    def __init__(self, ttl_s: float = TOKEN_TTL_S) -> None:
        self.ttl_s = ttl_s

    def issue(self, subject: TokenSubject, now_s: float) -> str:
        parts = (subject.user, subject.password_revision, int(now_s))
        data: bytes = msgpack.packb((*parts, secrets.token_bytes(RANDOM_BYTES)))
        # Another gateway may have only one of the keys, because the secret files change one by one.
        keys = subject.signing_keys
        return _text_of(data + b"".join(_signature(data, len(keys), key) for key in keys))

    def read_or_none(self, token: str, signing_key: bytes) -> Claims | None:
        if not signing_key or len(token) > TOKEN_CHARACTERS_MAX:
            return None
        try:
            sealed = base64.b64decode(token + "=" * (-len(token) % 4), altchars=b"-_")
        except binascii.Error, ValueError:
            return None
        if (data := _signed_data_or_none(sealed, signing_key)) is None:
            return None
        # base64 has several texts for the same bytes, but only one text is accepted.
        if _text_of(sealed) != token:
            return None
        # The signature shows that `issue` has packed the data.
        user, password_revision, issued_s, _ = unpack(data)
        return Claims(user, password_revision, True, issued_s + self.ttl_s)


def _text_of(sealed: bytes) -> str:
    return base64.urlsafe_b64encode(sealed).rstrip(b"=").decode()


def _signed_data_or_none(sealed: bytes, signing_key: bytes) -> bytes | None:
    """Returns the data before the one or two signatures, if this key has made one of them."""
    for count in (1, 2):
        data, signatures = sealed[: -count * SIGNATURE_BYTES], sealed[-count * SIGNATURE_BYTES :]
        expected = _signature(data, count, signing_key)
        first, last = signatures[:SIGNATURE_BYTES], signatures[-SIGNATURE_BYTES:]
        if hmac.compare_digest(first, expected) or hmac.compare_digest(last, expected):
            return data
    return None


def _signature(data: bytes, count: int, signing_key: bytes) -> bytes:
    """`count` is the number of signatures in the token, so that nobody can add or remove one."""
    return hmac.digest(signing_key, _PURPOSE + bytes([count]) + data, hashlib.sha256)
