"""The identity of callers: valid, expired and revoked tokens. Cached answers alone are never
sufficient.
"""

import asyncio
from pathlib import Path
from typing import Any

import pytest

from metastore.client.connections.client_keys import read_security
from metastore.etcd.access import known_users, login_tokens
from metastore.etcd.access.authenticator import INVALID_TOKEN, NO_SIGNING_KEY, Authenticator
from metastore.etcd.access.passwords import Passwords
from metastore.etcd.access.tokens import Claims, SimpleTokens, TokenSubject
from metastore.etcd.calls import ApiError, Caller, UserIdentity
from metastore.etcd.failures import AUTH_NOT_ENABLED, TIMED_OUT
from metastore.etcd.tests.access.access_setup import CHEAP, SECRET, Setup, logged_in, refused
from metastore.transport.encryption.secret import (
    begin_rotation,
    create_secret_file,
    finish_rotation,
)
from metastore.transport.protocol.auth_ops import AuthEnable, CredentialsOk, UserFlag
from metastore.transport.protocol.envelope import ReadLevel
from metastore.transport.protocol.results import StoreOk
from metastore.transport.protocol.rules import SECRET_BYTES


async def test_with_auth_disabled_callers_cause_no_requests_and_tokens_are_refused() -> None:
    setup = Setup()
    setup.cluster.is_enabled = False
    assert await setup.identity() == UserIdentity("", 5)
    asked = len(setup.cluster.questions)
    for _ in range(3):
        assert await setup.identity(certificate="ann") == UserIdentity("ann", 5)
    assert len(setup.cluster.questions) == asked
    assert await refused(setup.authenticator.log_in("ann", "x")) == (9, AUTH_NOT_ENABLED)
    assert await refused(setup.identity("some token")) == (16, INVALID_TOKEN)


async def test_a_certificate_identifies_the_user_unless_the_caller_also_has_a_token() -> None:
    setup, token = await logged_in()
    assert await setup.identity(certificate="ben") == UserIdentity("ben", 6, flags=UserFlag.AUTH_ON)
    assert await setup.identity(token, "ben") == UserIdentity("ann", 6, flags=UserFlag.AUTH_ON)


async def test_a_token_expires_five_minutes_after_its_last_use() -> None:
    setup, token = await logged_in()
    other = setup.another()
    for _ in range(3):
        setup.now_s += 299
        assert (await setup.identity(token)).user == "ann"
    # Another gateway has not seen the token in use and therefore checks only its time of issue.
    assert await refused(other.identity_of(Caller(token))) == (16, INVALID_TOKEN)
    setup.now_s += 301
    assert await refused(setup.identity(token)) == (16, INVALID_TOKEN)


@pytest.mark.parametrize("how", ["a new password", "deleted", "made anew"])
async def test_tokens_of_a_changed_or_deleted_user_are_refused_after_a_refresh(how: str) -> None:
    setup = Setup()
    await setup.add_user("ann", "right")
    await setup.add_user("ben", "right")
    token = await setup.log_in("ann", "right")
    others = await setup.log_in("ben", "right")
    await setup.identity(token)
    if how == "deleted":
        setup.cluster.revision += 1
        del setup.cluster.users["ann"]
    else:
        await setup.add_user("ann", "right")
    await setup.authenticator.refresh()  # as NodeClient.execute does for an old auth revision
    assert await refused(setup.identity(token)) == (16, INVALID_TOKEN)
    assert (await setup.identity(others)).user == "ben"


@pytest.mark.parametrize("how", ["shorter", "longer", "not ASCII", "other letters"])
async def test_a_modified_token_is_refused(how: str) -> None:
    setup, token = await logged_in()
    changed = {"shorter": token[:-1], "longer": "A" + token, "not ASCII": "é"}
    spoiled = changed.get(how, token.swapcase())
    assert await refused(setup.identity(spoiled)) == (16, INVALID_TOKEN)


def test_a_token_of_another_cluster_is_refused() -> None:
    token = SimpleTokens().issue(TokenSubject("ann", 6, 6, [b"another secret"]), 1000.0)
    assert SimpleTokens().read_or_none(token, SECRET) is None


async def test_a_token_is_accepted_by_a_gateway_that_cached_auth_as_disabled() -> None:
    setup = Setup()
    await setup.add_user("ann", "right")
    token = (await setup.another().log_in("ann", "right")).token
    setup.cluster.is_enabled = False
    await setup.identity()  # caches that authentication is disabled
    setup.cluster.is_enabled = True  # creates no new auth revision
    assert (await setup.identity(token)).user == "ann"


async def test_a_cancelled_caller_does_not_cancel_the_request_that_others_share() -> None:
    setup = Setup()
    first = asyncio.ensure_future(setup.identity())
    second = asyncio.ensure_future(setup.identity())
    await asyncio.sleep(0)
    first.cancel()
    assert await second == UserIdentity("", 5, flags=UserFlag.AUTH_ON)


async def test_a_token_stays_valid_while_other_users_change() -> None:
    setup, token = await logged_in()
    other, cluster = setup.another(), setup.cluster
    first, second = asyncio.Event(), asyncio.Event()
    cluster.questions.clear()
    cluster.gate = first
    call = asyncio.ensure_future(other.identity_of(Caller(token)))
    while cluster.questions != [""]:
        await asyncio.sleep(0)
    cluster.gate = second
    first.set()
    while cluster.questions != ["", "ann"]:
        await asyncio.sleep(0)
    cluster.gate = None
    await setup.add_user("ben", "right")
    await other.refresh()  # this reply overtakes the reply about ann
    second.set()
    assert await call == UserIdentity("ann", 6, flags=UserFlag.AUTH_ON)


async def test_a_token_for_a_new_password_is_accepted_by_a_gateway_that_cached_the_old_one() -> (
    None
):
    setup = Setup()
    await setup.add_user("ann", "right")
    await setup.identity(await setup.log_in("ann", "right"))
    await setup.add_user("ann", "new")
    token = (await setup.another().log_in("ann", "new")).token
    assert (await setup.identity(token)).user == "ann"


def test_a_token_with_an_inserted_line_break_is_refused() -> None:
    token = SimpleTokens().issue(TokenSubject("ann", 6, 6, [SECRET]), 1000.0)
    assert SimpleTokens().read_or_none(token, SECRET) is not None
    assert SimpleTokens().read_or_none(f"{token[:9]}\n{token[9:]}", SECRET) is None


async def test_tokens_become_invalid_when_the_cluster_has_a_new_token_secret() -> None:
    setup, token = await logged_in()
    assert (await setup.identity(token)).user == "ann"
    setup.cluster.secret = b"another secret"
    setup.cluster.revision += 1
    await setup.authenticator.refresh()
    assert await refused(setup.identity(token)) == (16, INVALID_TOKEN)


async def test_a_cached_token_causes_no_request_to_the_cluster() -> None:
    setup, token = await logged_in()
    asked = len(setup.cluster.questions)
    for _ in range(5):
        await setup.identity(token)
    assert len(setup.cluster.questions) == asked


async def test_the_least_recently_used_token_is_evicted_first(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(login_tokens, "TOKENS_MAX", 2)
    setup = Setup()
    await setup.add_user("ann", "right")
    first, second, third = [await setup.log_in("ann", "right") for _ in range(3)]
    setup.now_s += 299
    for token in (first, second, first, third):
        await setup.identity(token)
    setup.now_s += 299
    # For a forgotten token, only the time of issue is known.
    assert (await setup.identity(first)).user == "ann"
    assert await refused(setup.identity(second)) == (16, INVALID_TOKEN)


@pytest.mark.parametrize(
    ("is_exact", "valid_for"), [(True, [6]), (False, [1, 2, 3, 4, 5, 6])], ids=["simple", "jwt"]
)
def test_a_token_does_not_match_a_newer_password_or_a_missing_user(
    is_exact: bool, valid_for: list[int]
) -> None:
    claims = Claims("ann", 6, is_exact, 0.0)
    assert [
        revision for revision in range(9) if claims.matches_password_revision(revision)
    ] == valid_for


def test_a_simple_token_that_is_too_long_is_not_read() -> None:
    for length, is_read in ((4000, True), (8000, False)):
        token = SimpleTokens().issue(TokenSubject("n" * length, 6, 6, [SECRET]), 1000.0)
        assert (SimpleTokens().read_or_none(token, SECRET) is not None) == is_read


async def test_without_a_leader_a_new_gateway_identifies_callers_of_local_reads() -> None:
    setup = Setup()
    setup.cluster.has_leader = False
    assert await refused(setup.identity()) == (14, TIMED_OUT)
    found = await setup.authenticator.identity_of(Caller(), ReadLevel.LOCAL)
    assert found == UserIdentity("", 5, flags=UserFlag.AUTH_ON)


async def test_without_a_leader_a_token_of_another_gateway_is_valid_for_local_reads() -> None:
    setup = Setup()
    await setup.add_user("ann", "right")
    caller = Caller(await setup.log_in("ann", "right"))
    setup.cluster.has_leader = False
    other = setup.another()
    assert await refused(other.identity_of(caller)) == (14, TIMED_OUT)
    assert await other.identity_of(caller, ReadLevel.LOCAL) == UserIdentity(
        "ann", 6, flags=UserFlag.AUTH_ON
    )


async def test_a_token_that_is_invalid_on_the_own_node_is_also_checked_with_the_leader() -> None:
    setup = Setup()
    caller = Caller("no token")
    assert await refused(setup.authenticator.identity_of(caller, ReadLevel.LOCAL)) == (
        16,
        INVALID_TOKEN,
    )
    setup.cluster.has_leader = False
    assert await refused(setup.authenticator.identity_of(caller, ReadLevel.LOCAL)) == (
        14,
        TIMED_OUT,
    )


async def test_without_a_leader_a_refresh_reads_the_auth_revision_of_the_own_node() -> None:
    setup = Setup()
    await setup.identity()
    setup.cluster.has_leader = False
    setup.cluster.revision = 8
    await setup.authenticator.refresh(ReadLevel.LOCAL)
    assert await setup.identity() == UserIdentity("", 8, flags=UserFlag.AUTH_ON)


async def test_a_refresh_from_a_lagging_node_does_not_replace_newer_auth_data() -> None:
    setup = Setup()
    await setup.identity()
    setup.cluster.lag = 2
    await setup.authenticator.refresh(ReadLevel.LOCAL)
    assert await setup.identity() == UserIdentity("", 5, flags=UserFlag.AUTH_ON)


async def test_a_rotation_of_the_secret_ends_the_logins_that_an_old_disk_can_sign(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(known_users, "REREAD_S", 0.0)
    setup, file = Setup(), tmp_path / "secret"
    create_secret_file(file)
    setup.cluster.security = read_security(file)
    await setup.add_user("ann", "right")
    from_backup = SimpleTokens().issue(TokenSubject("ann", 6, 6, [SECRET]), setup.now_s)
    old = await setup.log_in("ann", "right")
    begin_rotation(file)
    new = await setup.log_in("ann", "right")
    assert (await setup.identity(old)).user == (await setup.identity(new)).user == "ann"
    finish_rotation(file)
    assert (await setup.identity(new)).user == "ann"
    assert await refused(setup.identity(from_backup)) == (16, INVALID_TOKEN)
    assert await refused(setup.identity(old)) == (16, INVALID_TOKEN)


@pytest.mark.parametrize("is_finished", [False, True])
async def test_a_login_during_a_rotation_works_at_a_gateway_that_has_only_one_of_the_secrets(
    tmp_path: Path, is_finished: bool
) -> None:
    setup, file = Setup(), tmp_path / "secret"
    create_secret_file(file)
    before = file.read_bytes()
    setup.cluster.security = read_security(file)
    await setup.add_user("ann", "right")
    begin_rotation(file)
    token = await setup.log_in("ann", "right")
    if is_finished:
        finish_rotation(file)
    else:
        file.write_bytes(before)
    assert (await setup.another().identity_of(Caller(token))).user == "ann"


class RestoredCluster:
    """A cluster that was restored from a snapshot of etcd. It has users, but no token secret."""

    security = None

    def __init__(self, password_hash: bytes) -> None:
        self.secret = b""
        self.enabled_count = 0
        self._hash = password_hash

    async def execute_unchecked(self, operation: Any, **_: Any) -> Any:
        if isinstance(operation, AuthEnable):
            self.enabled_count += 1
            self.secret = self.secret or operation.token_secret
            return StoreOk(9)
        known = (self._hash, 5) if operation.user == "ann" else (b"", 0)
        return CredentialsOk(9, True, 5, *known, self.secret)


async def test_a_login_fails_if_the_cluster_has_no_token_secret() -> None:
    class Deaf(RestoredCluster):
        async def execute_unchecked(self, operation: Any, **more: Any) -> Any:
            answer = await super().execute_unchecked(operation, **more)
            self.secret = b""
            return answer

    passwords = Passwords(CHEAP)
    cluster: Any = Deaf(await passwords.hash("right"))
    with pytest.raises(ApiError) as caught:
        await Authenticator(cluster, passwords=passwords).log_in("ann", "right")
    assert caught.value.message == NO_SIGNING_KEY
    passwords.close()


async def test_a_restored_cluster_gets_a_token_secret_at_the_first_successful_login() -> None:
    passwords = Passwords(CHEAP)
    cluster: Any = RestoredCluster(await passwords.hash("right"))
    gateway = Authenticator(cluster, "simple", passwords=passwords, clock=lambda: 1000.0)
    forged = SimpleTokens().issue(TokenSubject("ann", 5, 5, [b""]), 1000.0)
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
