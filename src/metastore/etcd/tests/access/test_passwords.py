"""Passwords: hashes in the format of etcd, computed in a limited number of threads."""

import asyncio
import threading
from typing import Any

import bcrypt
import pytest

from metastore.etcd.access import passwords as module
from metastore.etcd.access.passwords import TOO_MANY, Passwords
from metastore.etcd.tests.access.access_setup import CHEAP, refused


@pytest.mark.parametrize("password", ["", "a\0b", "пароль", "x" * 72])
async def test_any_text_can_be_a_password_and_is_hashed_in_the_format_of_etcd(
    password: str,
) -> None:
    passwords = Passwords(CHEAP)
    hashed = await passwords.hash(password)
    assert hashed.startswith(b"$2a$04$")
    assert await passwords.is_right(password, hashed)
    assert not await passwords.is_right(password[:-1] + "?", hashed)
    passwords.close()


@pytest.mark.parametrize("kept", [b"no hash of bcrypt's", b"\xff", b"$2a$10$short"])
async def test_no_password_matches_a_malformed_hash(kept: bytes) -> None:
    passwords = Passwords(CHEAP)
    assert not await passwords.is_right("x", kept)
    passwords.close()


async def test_a_login_of_an_unknown_user_runs_the_same_hash_check_in_the_password_thread(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    seen: list[tuple[bytes, str]] = []
    check = bcrypt.checkpw

    def watched(password: bytes, hashed: bytes) -> bool:
        seen.append((hashed[:7], threading.current_thread().name.split("_")[0]))
        return check(password, hashed)

    monkeypatch.setattr(bcrypt, "checkpw", watched)
    passwords = Passwords(CHEAP)
    hashed = await passwords.hash("right")
    assert not await passwords.is_right("wrong", hashed)
    assert not await passwords.is_right("", b"")
    passwords.close()
    assert seen == [(b"$2a$04$", "password")] * 2


async def test_an_unknown_user_is_refused_even_if_the_hash_comparison_succeeds(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(bcrypt, "checkpw", lambda *_: True)
    passwords = Passwords(CHEAP)
    assert not await passwords.is_right("x", b"")
    passwords.close()


async def test_password_checks_above_the_queue_limit_are_refused(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(module, "WAITING_MAX", 3)
    gate = threading.Event()

    def slow(*_: Any) -> bool:
        gate.wait()
        return True

    monkeypatch.setattr(bcrypt, "checkpw", slow)
    passwords = Passwords(CHEAP)
    room = module.AT_ONCE_MAX + 3
    waiting = [asyncio.ensure_future(passwords.is_right("x", b"h")) for _ in range(room)]
    await asyncio.sleep(0)
    assert await refused(passwords.is_right("x", b"h")) == (8, TOO_MANY)
    gate.set()
    assert await asyncio.gather(*waiting) == [True] * room
    assert await passwords.is_right("x", b"h")
    passwords.close()
