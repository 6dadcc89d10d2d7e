"""JSON Web Tokens: the claims of etcd, one signing method, and a fixed lifetime."""

import subprocess
import sys
from pathlib import Path
from typing import Any

import jwt
import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa

from metastore.etcd.access.authenticator import INVALID_TOKEN, read_spec
from metastore.etcd.access.tokens import TokenSpecInvalid
from metastore.etcd.calls import Caller
from metastore.etcd.tests.access.access_setup import logged_in, refused


def keys_of(method: str, folder: Path) -> str:
    """Writes new keys to the folder. Returns a value of --auth-token that uses them."""
    if method.startswith("HS"):
        (folder / "key").write_bytes(b"a shared secret of at least 32 bytes")
        return f"jwt,priv-key={folder}/key,sign-method={method}"
    key: Any = (
        rsa.generate_private_key(65537, 2048)
        if method[:2] in ("RS", "PS")
        else ec.generate_private_key(ec.SECP256R1())
    )
    private = key.private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.PKCS8,
        serialization.NoEncryption(),
    )
    public = key.public_key().public_bytes(
        serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo
    )
    (folder / "key").write_bytes(private)
    (folder / "pub").write_bytes(public)
    return f"jwt,pub-key={folder}/pub,priv-key={folder}/key,sign-method={method}"


@pytest.mark.parametrize("method", ["RS256", "PS256", "ES256", "HS256"])
async def test_a_jwt_has_the_claims_of_etcd_and_identifies_its_user_until_it_expires(
    method: str, tmp_path: Path
) -> None:
    spec = keys_of(method, tmp_path) + ",ttl=10m"
    setup, token = await logged_in(spec)
    reported = jwt.decode(token, options={"verify_signature": False})
    assert reported == {"username": "ann", "revision": 6, "exp": 1600}
    setup.now_s += 599
    assert (await setup.identity(token)).user == "ann"
    setup.now_s += 2  # its use has not extended its lifetime
    assert await refused(setup.identity(token)) == (16, INVALID_TOKEN)


async def test_a_gateway_with_only_the_public_key_accepts_tokens_but_issues_none(
    tmp_path: Path,
) -> None:
    setup, token = await logged_in(keys_of("ES256", tmp_path))
    other = setup.another(f"jwt,pub-key={tmp_path}/pub,sign-method=ES256")
    assert (await other.identity_of(Caller(token))).user == "ann"
    answer = await refused(other.log_in("ann", "right"))
    assert answer == (2, "auth: token signing attempted with verify-only key")


def test_a_jwt_with_another_signing_method_is_refused(tmp_path: Path) -> None:
    tokens = read_spec(keys_of("ES256", tmp_path))
    reported = {"username": "ann", "revision": 6, "exp": 9_999_999_999}
    unsigned = jwt.encode(reported, "", algorithm="none")
    assert tokens.read_or_none(unsigned, b"") is None
    public = (tmp_path / "pub").read_bytes()
    assert b"PUBLIC" in public
    forged = jwt.encode(reported, "not the key, but as long as one.", algorithm="HS256")
    assert tokens.read_or_none(forged, b"") is None


@pytest.mark.parametrize(
    ("spec", "message"),
    [
        ("complex", "expected simple or jwt"),
        ("jwt", "sign-method ''"),
        ("jwt,sign-method=MD5", "sign-method 'MD5' is not one of RS256"),
        ("jwt,sign-method=RS256", "needs priv-key"),
        ("jwt,sign-method=RS256,priv-key=/no/such/file", "priv-key /no/such/file"),
        ("jwt,colour=red", "'colour=red' is not one of pub-key"),
        ("jwt,sign-method=RS256,ttl=soon", "expected a duration like 10m"),
    ],
)
def test_an_invalid_token_spec_is_refused_with_the_reason(spec: str, message: str) -> None:
    with pytest.raises(TokenSpecInvalid, match=message):
        read_spec(spec)


def test_a_gateway_without_jwts_does_not_load_their_libraries() -> None:
    """The JWT libraries take 11 MB."""
    code = "import sys, metastore.gateway.process; sys.exit('jwt' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", code], check=False).returncode == 0
