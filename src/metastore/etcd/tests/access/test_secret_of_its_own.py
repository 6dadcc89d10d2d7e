"""A cluster with auth enabled, but without a secret to sign tokens with."""

from typing import Any

import pytest

from metastore.etcd.access.authenticator import INVALID_TOKEN, NO_SECRET, Authenticator
from metastore.etcd.access.passwords import Passwords
from metastore.etcd.access.tokens import SimpleTokens, TokenSubject
from metastore.etcd.calls import ApiError, Caller
from metastore.transport.protocol.auth_ops import SECRET_BYTES, AuthAction

CHEAP = 4  # bcrypt's least cost


class RestoredCluster:
    """A cluster that was restored from a snapshot of etcd. It has users, but no token secret."""

    def __init__(self, password_hash: bytes) -> None:
        self.secret = b""
        self.enabled_count = 0
        self._hash = password_hash

    async def ask_as_gateway(self, operation: Any, **_: Any) -> Any:
        if operation[1] == AuthAction.ENABLE:
            self.enabled_count += 1
            self.secret = self.secret or operation[2]
            return (0, 9)
        known = (self._hash, 5) if operation[2] == "ann" else (b"", 0)
        return (0, 9, True, 5, *known, self.secret)


async def test_a_login_fails_if_the_cluster_has_no_token_secret() -> None:
    class Deaf(RestoredCluster):
        async def ask_as_gateway(self, operation: Any, **more: Any) -> Any:
            answer = await super().ask_as_gateway(operation, **more)
            self.secret = b""
            return answer

    passwords = Passwords(CHEAP)
    cluster: Any = Deaf(await passwords.hash("right"))
    with pytest.raises(ApiError) as caught:
        await Authenticator(cluster, passwords=passwords).log_in("ann", "right")
    assert caught.value.message == NO_SECRET
    passwords.close()


async def test_a_restored_cluster_gets_a_token_secret_at_the_first_successful_login() -> None:
    passwords = Passwords(CHEAP)
    cluster: Any = RestoredCluster(await passwords.hash("right"))
    gateway = Authenticator(cluster, "simple", passwords=passwords, clock=lambda: 1000.0)
    forged = SimpleTokens().issue(TokenSubject("ann", 5, 5, b""), 1000.0)
    with pytest.raises(ApiError) as caught:
        await gateway.identity_of(Caller(forged))
    assert caught.value.message == INVALID_TOKEN
    with pytest.raises(ApiError) as caught:
        await gateway.log_in("ann", "wrong")
    assert cluster.secret == b""
    token = (await gateway.log_in("ann", "right")).token
    assert len(cluster.secret) == SECRET_BYTES
    other = Authenticator(cluster, "simple", passwords=passwords, clock=lambda: 1000.0)
    assert (await other.identity_of(Caller(token))).user == "ann"
    assert cluster.enabled_count == 1
    passwords.close()
