"""JSON Web Tokens, as configured by etcd's `--auth-token jwt,...`.

This is the alternative to tokens.py. Anyone with the private key can issue tokens, and each token
is valid for a fixed time. The claims are the same as in etcd: `username`, `revision` (the auth
revision at the time of issue) and `exp`. Key files are read once, when the gateway starts.
"""

import math
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

import jwt
from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa

from metastore.base.etcd_options import TOKEN_TTL_S, parse_duration_s
from metastore.base.trusted_paths import read_bytes
from metastore.etcd.access.tokens import (
    TOKEN_CHARACTERS_MAX,
    Claims,
    TokenSpecInvalid,
    TokenSubject,
)
from metastore.etcd.calls import ApiError, Status

VERIFY_ONLY = "auth: token signing attempted with verify-only key"  # etcd's error message

_HMAC, _RSA, _EC, _ED = "HMAC", "RSA", "EC", "Ed25519"
_FAMILIES = {
    **dict.fromkeys(("RS256", "RS384", "RS512", "PS256", "PS384", "PS512"), _RSA),
    **dict.fromkeys(("HS256", "HS384", "HS512"), _HMAC),
    **dict.fromkeys(("ES256", "ES384", "ES512"), _EC),
    "EdDSA": _ED,
}
_CURVE_BITS = {"ES256": 256, "ES384": 384, "ES512": 521}
_PRIVATE_CLASSES: Mapping[str, Any] = {
    _RSA: rsa.RSAPrivateKey,
    _EC: ec.EllipticCurvePrivateKey,
    _ED: ed25519.Ed25519PrivateKey,
}
_PUBLIC_CLASSES: Mapping[str, Any] = {
    _RSA: rsa.RSAPublicKey,
    _EC: ec.EllipticCurvePublicKey,
    _ED: ed25519.Ed25519PublicKey,
}
# As in etcd, the signature is always checked, and `iat` and `nbf` are checked if they are present.
# All other claims are ignored, except `exp`, which the authenticator checks.
_CHECKS: Any = {f"verify_{name}": False for name in ("exp", "aud", "iss", "sub", "jti")}


class JwtTokens:
    """Tokens that are signed but not encrypted. The gateway does not store them, so the only way to
    revoke a token before it expires is to change its user's password."""

    slides = False
    needs_signing_key = False
    outlives_auth = True

    def __init__(self, options: Mapping[str, str]) -> None:
        """`options` are the options after "jwt" in --auth-token. Raises TokenSpecInvalid."""
        self._method = options.get("sign-method", "")
        family = _FAMILIES.get(self._method)
        if family is None:
            names = ", ".join(_FAMILIES)
            raise TokenSpecInvalid(
                f"--auth-token: sign-method {self._method!r} is not one of {names}"
            )
        self.ttl_s = _to_seconds(options["ttl"]) if "ttl" in options else TOKEN_TTL_S
        signing, checking = _secret_of(options) if family == _HMAC else _keys_of(options, family)
        if self._method in _CURVE_BITS and (bits := checking.key_size) != _CURVE_BITS[self._method]:
            raise TokenSpecInvalid(f"--auth-token: {self._method} cannot use a {bits}-bit curve")
        self._signing = None if signing is None else self._bound(signing, "priv-key")
        self._checking = self._bound(checking, "pub-key")
        self._try_out()

    def issue(self, subject: TokenSubject, now_s: float) -> str:
        """Returns a new token. Raises ApiError if the gateway has only the public key."""
        if self._signing is None:
            raise ApiError(Status.UNKNOWN, VERIFY_ONLY)
        claims = {
            "username": subject.user,
            "revision": subject.auth_revision,
            "exp": int(now_s + self.ttl_s),
        }
        return jwt.encode(claims, self._signing, self._method)

    def read_or_none(self, token: str, signing_key: bytes) -> Claims | None:
        if len(token) > TOKEN_CHARACTERS_MAX:
            return None
        try:
            claims = jwt.decode(token, self._checking, algorithms=[self._method], options=_CHECKS)
        except jwt.PyJWTError, ValueError:
            return None
        user: Any = claims.get("username")
        revision: Any = claims.get("revision")
        expires_at: Any = claims.get("exp", math.inf)
        if type(user) is not str or type(revision) not in (int, float):
            return None
        if (
            type(expires_at) not in (int, float)
            or math.isnan(expires_at)
            or not math.isfinite(revision)
        ):
            return None
        return Claims(user, int(revision), False, expires_at)

    def _bound(self, key: Any, name: str) -> jwt.Key:
        try:
            return jwt.Key.load(key, self._method)
        except jwt.PyJWTError as error:
            text = f"--auth-token: {name} cannot be used with {self._method}: {error}"
            raise TokenSpecInvalid(text) from None

    def _try_out(self) -> None:
        """Raises TokenSpecInvalid if the keys do not fit the method or each other."""
        if self._signing is None:
            return
        try:
            token = self.issue(TokenSubject("", 0, 0, []), 0.0)
        except (jwt.PyJWTError, ValueError, TypeError) as error:
            text = f"--auth-token: priv-key cannot be used with {self._method}: {error}"
            raise TokenSpecInvalid(text) from None
        if self.read_or_none(token, b"") is None:
            raise TokenSpecInvalid("--auth-token: pub-key does not match priv-key")


def _secret_of(options: Mapping[str, str]) -> tuple[Any, Any]:
    """Returns the HMAC secret for signing and checking. As in etcd, this is the private key."""
    secret = _read(options, "priv-key")
    if not secret:
        raise TokenSpecInvalid(
            "--auth-token: HS methods require priv-key, the path of a file containing the secret"
        )
    return secret, secret


def _keys_of(options: Mapping[str, str], family: str) -> tuple[Any, Any]:
    """Returns (private key or None, public key)."""
    private: Any = None
    public: Any = None
    if data := _read(options, "priv-key"):
        private = _loaded(data, "priv-key", family)
    if data := _read(options, "pub-key"):
        public = _loaded(data, "pub-key", family)
    if private is None and public is None:
        raise TokenSpecInvalid("--auth-token: jwt requires priv-key or pub-key")
    return private, private.public_key() if public is None else public


def _loaded(data: bytes, name: str, family: str) -> Any:
    """Loads a key in PEM format. A public key can also be part of a certificate."""
    key: Any = None
    try:
        if name == "priv-key":
            key = serialization.load_pem_private_key(data, None)
        elif b"BEGIN CERTIFICATE" in data:
            key = x509.load_pem_x509_certificate(data).public_key()
        else:
            key = serialization.load_pem_public_key(data)
    except ValueError, TypeError:
        # This includes keys that are protected by a password, because the gateway cannot ask for
        # the password.
        pass
    classes = _PRIVATE_CLASSES if name == "priv-key" else _PUBLIC_CLASSES
    if not isinstance(key, classes[family]):
        half = "private" if name == "priv-key" else "public"
        raise TokenSpecInvalid(
            f"--auth-token: {name} does not contain a {half} {family} key in PEM format"
        )
    return key


def _read(options: Mapping[str, str], name: str) -> bytes:
    """Returns the contents of the file, or b"" if the option is not given."""
    if not options.get(name):
        return b""
    try:
        return read_bytes(options[name])
    except (OSError, ValueError) as error:
        reason = error.strerror if isinstance(error, OSError) else str(error)
        raise TokenSpecInvalid(f"--auth-token: {name} {options[name]}: {reason}") from None


def _to_seconds(text: str) -> float:
    """Converts a duration in the format of Go, such as 10m or 1h30m."""
    with suppress(ValueError):
        if seconds := parse_duration_s(text):
            return seconds
    raise TokenSpecInvalid(f"--auth-token: ttl {text!r}: expected a duration like 10m")
