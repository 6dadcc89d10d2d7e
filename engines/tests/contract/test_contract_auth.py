"""Users and roles in every engine, also after a restart and in an installed snapshot."""

from pathlib import Path
from typing import Any

import msgpack
import pytest

from metastore.engines.auth import tables
from metastore.engines.contract import StorageDamaged
from metastore.engines.memory.records import MemoryRecords
from metastore.engines.state import State
from metastore.engines.tests.auth_machine import (
    BOTH,
    ENABLE,
    ROOT_IS_THERE,
    key_of,
    token_add,
)
from metastore.engines.tests.engines_under_test import OPEN, hash_of, install, read, run, save
from metastore.transport.protocol.auth_ops import AuthAction, auth
from metastore.transport.protocol.schema import put

REVISION = 7


@pytest.fixture
def peopled(open_store: OPEN) -> Any:
    """Returns a store with auth enabled, the user root, and the user u, who may write the key k."""
    store = open_store("peopled")
    run(store, put(b"k", b"v"), *ROOT_IS_THERE)
    run(
        store,
        auth(AuthAction.USER_ADD, "u", b"of u"),
        auth(AuthAction.ROLE_ADD, "r"),
        auth(AuthAction.ROLE_GRANT, "r", 1, b"k", b""),
        auth(AuthAction.USER_GRANT, "u", "r"),
        ENABLE,
    )
    return store


def test_deleted_users_and_roles_stay_deleted_after_a_restart(
    open_store: OPEN, peopled: Any
) -> None:
    save(peopled)
    run(peopled, auth(AuthAction.DISABLE), auth(AuthAction.USER_DELETE, "u"))
    run(peopled, auth(AuthAction.ROLE_DELETE, "r"))
    save(peopled)
    store = open_store("peopled")
    assert read(store, auth(AuthAction.STATUS))[2:] == (False, REVISION + 3)
    assert read(store, auth(AuthAction.USER_LIST))[2] == ("root",)
    assert read(store, auth(AuthAction.ROLE_LIST))[2] == ()


def test_tokens_and_their_revocation_outlast_a_restart_and_travel_in_a_snapshot(
    open_store: OPEN, tmp_path: Path
) -> None:
    store, target = open_store("source"), open_store("target")
    run(target, token_add("other", (BOTH, b"a", b"b")))
    run(store, token_add("kept", (BOTH, b"a", b"b")), token_add("gone", (BOTH, b"a", b"b")))
    save(store)
    run(store, auth(AuthAction.TOKEN_REVOKE, "gone", 0))
    install(store, target, tmp_path / "received")
    for found in (target, open_store("source")):
        users = [found.user_of_token(key_of(name)) for name in ("kept", "gone", "other")]
        assert users == ["kept", None, None]


def test_adding_a_user_does_not_change_the_hash(peopled: Any) -> None:
    before = hash_of(peopled)
    run(peopled, auth(AuthAction.USER_ADD, "x", b""))
    assert hash_of(peopled) == before


# Damage


def row(name: bytes, *value: object) -> tuple[bytes, bytes]:
    return name, msgpack.packb(value)


@pytest.mark.parametrize(
    "damaged",
    [
        row(b"auth/"),
        row(b"auth/other", 1),
        row(tables.SCALARS_ROW, 1, True),
        row(tables.SCALARS_ROW, 1, 1, b""),
        row(tables.USER_ROW + b"u", b"", 1),
        row(tables.USER_ROW + b"u", b"", 1, "r"),
        row(tables.USER_ROW + b"u", b"", 1, (b"r",)),
        row(tables.USER_ROW + b"\xff", b"", 1, ()),
        row(tables.ROLE_ROW + b"r", (0, b"k")),
        row(tables.ROLE_ROW + b"r", (3, b"k", b"")),
        row(tables.ROLE_ROW + b"r", 7),
        row(tables.TOKEN_ROW + b"k", b"u", 1),
        (tables.ROLE_ROW + b"r", b"\xc1"),
    ],
)
def test_loading_a_malformed_user_or_role_raises_storage_damaged(
    damaged: tuple[bytes, bytes],
) -> None:
    with pytest.raises(StorageDamaged, match="row of a user or role"):
        State(MemoryRecords(), [damaged])
