"""JSON Web Tokens: the claims of etcd, one signing method, and a fixed lifetime."""

import datetime
import math
import subprocess
import sys
from pathlib import Path
from typing import Any

import jwt
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.x509.oid import NameOID

from metastore.etcd.access.authenticator import INVALID_TOKEN, read_spec
from metastore.etcd.access.tokens import Tokens, TokenSpecInvalid
from metastore.etcd.calls import Caller
from metastore.etcd.tests.access.access_setup import Setup, logged_in, refused


def keys_of(method: str, folder: Path) -> str:
    """Writes new keys to the folder. Returns a value of --auth-token that uses them."""
    if method.startswith("HS"):
        return hmac_spec(folder)
    key: Any = (
        rsa.generate_private_key(65537, 2048)
        if method[:2] in ("RS", "PS")
        else ec.generate_private_key(ec.SECP256R1())
    )
    written(folder, "key", key)
    return f"jwt,pub-key={folder}/key.pub,priv-key={folder}/key,sign-method={method}"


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
    other = setup.another(f"jwt,pub-key={tmp_path}/key.pub,sign-method=ES256")
    assert (await other.identity_of(Caller(token))).user == "ann"
    answer = await refused(other.log_in("ann", "right"))
    assert answer == (2, "auth: token signing attempted with verify-only key")


def test_a_jwt_with_another_signing_method_is_refused(tmp_path: Path) -> None:
    tokens = read_spec(keys_of("ES256", tmp_path))
    reported = {"username": "ann", "revision": 6, "exp": 9_999_999_999}
    unsigned = jwt.encode(reported, "", algorithm="none")
    assert tokens.read_or_none(unsigned, b"") is None
    forged = jwt.encode(reported, jwt.Key.load("not the key, but as long as one.", "HS256"))
    assert tokens.read_or_none(forged, b"") is None
    tokens, right_key = read_spec(keys_of("RS256", tmp_path)), (tmp_path / "key").read_bytes()
    assert [read_back(tokens, right_key, method) for method in ("RS256", "PS256")] == [True, False]


@pytest.mark.parametrize(
    ("spec", "message"),
    [
        ("complex", "expected simple or jwt"),
        ("jwt", "sign-method ''"),
        ("jwt,sign-method=MD5", "sign-method 'MD5' is not one of RS256"),
        ("jwt,sign-method=RS256", "requires priv-key"),
        ("jwt,sign-method=RS256,priv-key=/no/such/file", "priv-key /no/such/file"),
        ("jwt,colour=red", "invalid option 'colour=red'"),
        ("jwt,sign-method=RS256,ttl=soon", "expected a duration like 10m"),
    ],
)
def test_an_invalid_token_spec_is_refused_with_the_reason(spec: str, message: str) -> None:
    with pytest.raises(TokenSpecInvalid, match=message):
        read_spec(spec)


@pytest.mark.extended
def test_a_gateway_without_jwts_does_not_load_their_libraries() -> None:
    """The JWT libraries take 11 MB."""
    code = "import sys, metastore.gateway.process; sys.exit('jwt' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", code], check=False).returncode == 0


SECRET = "a shared secret of at least 32 bytes"
FAR_S = 9_999_999_999
CLAIMS = {"username": "ann", "revision": 6, "exp": FAR_S}


def hmac_spec(folder: Path) -> str:
    (folder / "secret").write_text(SECRET)
    return f"jwt,priv-key={folder}/secret,sign-method=HS256"


def signed(**claims: Any) -> str:
    return jwt.encode(CLAIMS | claims, jwt.Key.load(SECRET, "HS256"))


def written(folder: Path, name: str, key: Any) -> Any:
    """Writes the private key to the file `name` and the public key to `name`.pub."""
    (folder / name).write_bytes(
        key.private_bytes(
            serialization.Encoding.PEM,
            serialization.PrivateFormat.PKCS8,
            serialization.NoEncryption(),
        )
    )
    (folder / f"{name}.pub").write_bytes(
        key.public_key().public_bytes(
            serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo
        )
    )
    return key


@pytest.mark.parametrize(
    ("claims", "is_valid"),
    [
        ({}, True),
        ({"revision": 9.7}, True),
        ({"aud": "somebody", "iss": "x", "sub": 5, "jti": 7}, True),  # ignored by etcd
        ({"revision": 5}, False),  # older than the password
        ({"revision": "6"}, False),
        ({"revision": None}, False),
        ({"revision": True}, False),
        ({"revision": math.inf}, False),
        ({"exp": math.nan}, False),
        ({"username": None}, False),
        ({"username": "nobody"}, False),
        ({"exp": 999}, False),
        ({"exp": "never"}, False),
        ({"nbf": FAR_S}, False),
        ({"iat": FAR_S}, False),
    ],
)
async def test_only_the_claims_that_etcd_checks_decide_whether_a_jwt_is_valid(
    claims: dict[str, Any], is_valid: bool, tmp_path: Path
) -> None:
    setup = Setup(hmac_spec(tmp_path))
    await setup.add_user("ann", "right")
    token = signed(**claims)
    if is_valid:
        assert (await setup.identity(token)).user == "ann"
    else:
        assert await refused(setup.identity(token)) == (16, INVALID_TOKEN)


def test_a_token_that_is_too_long_is_not_read(tmp_path: Path) -> None:
    tokens = read_spec(hmac_spec(tmp_path))
    assert tokens.read_or_none(signed(username="n" * 4000), b"") is not None
    assert tokens.read_or_none(signed(username="n" * 8000), b"") is None


async def test_a_jwt_stays_valid_until_the_password_of_its_user_changes(tmp_path: Path) -> None:
    setup, token = await logged_in(hmac_spec(tmp_path))
    await setup.add_user("ben", "right")
    await setup.authenticator.refresh()
    identity = await setup.identity(token)
    assert (identity.user, identity.auth_revision) == ("ann", 7)
    await setup.add_user("ann", "right")
    await setup.authenticator.refresh()
    assert await refused(setup.identity(token)) == (16, INVALID_TOKEN)


async def test_with_auth_disabled_a_jwt_is_accepted_and_an_invalid_token_is_refused(
    tmp_path: Path,
) -> None:
    setup = Setup(hmac_spec(tmp_path))
    await setup.add_user("ann", "right")
    setup.cluster.is_enabled = False
    assert (await setup.identity(signed())).user == "ann"
    assert await refused(setup.identity("some token")) == (16, INVALID_TOKEN)


def read_back(tokens: Tokens, key: Any, method: str) -> bool:
    return tokens.read_or_none(jwt.encode(CLAIMS, jwt.Key.load(key, method)), b"") is not None


def test_a_public_key_may_come_in_a_certificate(tmp_path: Path) -> None:
    key = written(tmp_path, "key", ec.generate_private_key(ec.SECP256R1()))
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "issuer")])
    start = datetime.datetime(2020, 1, 1, tzinfo=datetime.UTC)
    certificate = (
        x509.CertificateBuilder(name, name, key.public_key(), 7)
        .not_valid_before(start)
        .not_valid_after(start + datetime.timedelta(days=9999))
        .sign(key, hashes.SHA256())
    )
    (tmp_path / "pem").write_bytes(certificate.public_bytes(serialization.Encoding.PEM))
    tokens = read_spec(f"jwt,pub-key={tmp_path}/pem,sign-method=ES256")
    assert read_back(tokens, key, "ES256")


@pytest.mark.parametrize("method", ["EdDSA", "ES384"])
def test_a_private_key_alone_is_sufficient_to_verify_tokens(method: str, tmp_path: Path) -> None:
    key: Any = ed25519.Ed25519PrivateKey.generate()
    if method == "ES384":
        key = ec.generate_private_key(ec.SECP384R1())
    written(tmp_path, "key", key)
    tokens = read_spec(f"jwt,priv-key={tmp_path}/key,sign-method={method}")
    assert read_back(tokens, key, method)


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ("sign-method=ES256,priv-key={}/one,pub-key={}/two.pub", "does not match"),
        ("sign-method=ES384,priv-key={}/one", "cannot use a 256-bit curve"),
        ("sign-method=ES384,pub-key={}/one.pub", "cannot use a 256-bit curve"),
        ("sign-method=RS256,priv-key={}/one", "priv-key does not contain a private RSA key"),
        ("sign-method=EdDSA,pub-key={}/one.pub", "public Ed25519 key"),
        ("sign-method=ES256,pub-key={}/one", "public EC key"),
        ("sign-method=HS256,pub-key={}/one", "HS methods require priv-key"),
        ("sign-method=HS256,priv-key={}/one", "cannot be used with HS256"),
        ("sign-method=ES256,sign-method=ES256,priv-key={}/one", "duplicate"),
        ("sign-method=ES256,priv-key={}/one,ttl=0s", "expected a duration"),
        ("sign-method=ES256,priv-key={}/one,ttl=-5m", "expected a duration"),
        ("sign-method=ES256,priv-key={}/one,ttl=", "expected a duration"),
        ("sign-method=none,priv-key={}/one", "is not one of RS256"),
    ],
)
def test_a_jwt_spec_with_unsuitable_keys_or_options_is_refused(
    options: str, message: str, tmp_path: Path
) -> None:
    for name in ("one", "two"):
        written(tmp_path, name, ec.generate_private_key(ec.SECP256R1()))
    with pytest.raises(TokenSpecInvalid, match=message):
        read_spec("jwt," + options.replace("{}", str(tmp_path)))


@pytest.mark.parametrize(
    ("text", "ttl_s"), [("10m", 600.0), ("1h30m", 5400.0), ("1.5h", 5400.0), ("500ms", 0.5)]
)
def test_a_ttl_is_read_in_the_duration_format_of_go(
    text: str, ttl_s: float, tmp_path: Path
) -> None:
    assert read_spec(f"{hmac_spec(tmp_path)},ttl={text}").ttl_s == ttl_s


def test_an_empty_spec_selects_simple_tokens_which_have_no_options() -> None:
    assert read_spec("").slides
    with pytest.raises(TokenSpecInvalid):
        read_spec("simple,ttl=5m")
