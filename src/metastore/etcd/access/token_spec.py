"""Reads etcd's `--auth-token`, which selects the kind of tokens."""

from metastore.etcd.access.tokens import SimpleTokens, Tokens, TokenSpecInvalid
from metastore.transport.protocol.etcd_options import TOKEN_TTL_S

_OPTIONS = ("pub-key", "priv-key", "sign-method", "ttl")


def read_spec(spec: str, simple_ttl_s: float = TOKEN_TTL_S) -> Tokens:
    """Returns the tokens for a value of etcd's `--auth-token`: "simple", or "jwt,key=value,…".
    As in etcd, a JWT has its own option for its lifetime. Raises TokenSpecInvalid."""
    kind, *parts = spec.split(",")
    if kind in ("simple", "") and not parts:
        return SimpleTokens(simple_ttl_s)
    if kind != "jwt":
        raise TokenSpecInvalid(f"--auth-token {spec!r}: expected simple or jwt,NAME=VALUE,…")
    options: dict[str, str] = {}
    for part in parts:
        name, equals, value = part.partition("=")
        if not equals or name not in _OPTIONS:
            names = ", ".join(_OPTIONS)
            raise TokenSpecInvalid(f"--auth-token: {part!r} is none of {names}, each NAME=VALUE")
        if name in options:
            raise TokenSpecInvalid(f"--auth-token: {name} is given twice")
        options[name] = value
    # Most gateways need no JWTs, and the libraries for them take 11 MB of memory.
    from metastore.etcd.access.jwt_tokens import JwtTokens

    return JwtTokens(options)
