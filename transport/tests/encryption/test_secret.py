"""The secret file, the derivation of keys, and the steps of a rotation."""

import os
import stat
from contextlib import nullcontext
from pathlib import Path

import pytest

from integration.support.hardware.directory_syncs import durable_names
from metastore.transport.encryption.secret import (
    Secret,
    SecretFile,
    begin_rotation,
    create_secret_file,
    finish_rotation,
    hkdf_sha256,
    read_secret_file,
)
from metastore.transport.errors import SecretFileInvalid

NOBODY = 65534
as_root = pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a file away")


@pytest.fixture
def path(tmp_path: Path) -> Path:
    create_secret_file(tmp_path / "secret")
    return tmp_path / "secret"


@pytest.mark.parametrize(
    ("key", "salt", "info", "expected"),
    [
        (
            b"\x0b" * 22,
            bytes(range(13)),
            bytes(range(0xF0, 0xFA)),
            "3cb25f25faacd57a90434f64d0362f2a2d2d0a90cf1a5a4c5db02d56ecc4c5bf34007208d5b887185865",
        ),
        (
            bytes(range(0x50)),
            bytes(range(0x60, 0xB0)),
            bytes(range(0xB0, 0x100)),
            "b11e398dc80327a1c8e7f78c596a49344f012eda2d4efad8a050cc4c19afa97c59045a99cac7827271cb41"
            "c65e590e09da3275600c2f09b8367793a9aca3db71cc30c58179ec3e87c14c01d5c1f3434f1d87",
        ),
        (
            b"\x0b" * 22,
            b"",
            b"",
            "8da4e775a563c18f715f802a063c5a31b8a11f5c5ee1879ec3454e5f3c738d2d9d201395faa4b61a96c8",
        ),
    ],
)
def test_the_derivation_gives_the_vectors_of_rfc_5869(
    key: bytes, salt: bytes, info: bytes, expected: str
) -> None:
    assert hkdf_sha256(key, salt, info, len(expected) // 2).hex() == expected


def test_a_secret_gives_the_same_keys_in_every_release() -> None:
    secret = Secret(bytes(range(32)))
    found = (secret.server.public, secret.client.keys.public, secret.fingerprint)
    assert found == (
        "Au=F*g!3R=?.hUr..S}qB#lp6L&Z?M(dNgH.=]en",
        "?[/>PGQk=!{D@!wD:zeJSXdM&{G=&OuCI2h<Wct7",
        "184cf6a3",
    )
    assert secret.client.server_key == secret.server.public


def test_a_new_file_is_private_and_is_never_overwritten(path: Path) -> None:
    before = path.read_bytes()
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    with pytest.raises(SecretFileInvalid, match="already exists"):
        create_secret_file(path)
    assert path.read_bytes() == before


def test_no_repr_contains_the_secret_or_a_private_key(path: Path) -> None:
    (secret,) = read_secret_file(path)
    shown = repr((secret, secret.server, secret.client))
    hidden = (secret.value.hex(), repr(secret.value), secret.server.secret)
    assert not any(text in shown for text in (*hidden, secret.client.keys.secret))


@pytest.mark.parametrize("mode", [0o644, 0o604, 0o602, 0o620, 0o660])
def test_a_file_that_others_can_use_is_refused_with_the_remedy(path: Path, mode: int) -> None:
    path.chmod(mode)
    with pytest.raises(SecretFileInvalid, match=f"chmod 600 {path}"):
        read_secret_file(path)


@as_root
def test_a_group_may_read_only_a_file_of_root(path: Path) -> None:
    path.chmod(0o440)  # as systemd provides a credential
    assert read_secret_file(path)
    os.chown(path, NOBODY, NOBODY)
    with pytest.raises(SecretFileInvalid, match="chmod 600"):
        read_secret_file(path)


@as_root
def test_the_own_group_may_read_a_read_only_file(path: Path) -> None:
    os.chown(path, NOBODY, os.getegid())
    path.chmod(0o440)
    assert read_secret_file(path)
    path.chmod(0o640)
    with pytest.raises(SecretFileInvalid, match="chmod 600"):
        read_secret_file(path)


@pytest.mark.parametrize(("mode", "is_accepted"), [(0o770, True), (0o750, False), (0o1777, False)])
def test_a_group_that_could_replace_the_file_may_use_it(
    path: Path, mode: int, is_accepted: bool
) -> None:
    path.chmod(0o660)
    path.parent.chmod(mode)
    with nullcontext() if is_accepted else pytest.raises(SecretFileInvalid):
        read_secret_file(path)


@pytest.mark.parametrize(
    ("directory", "mode", "is_accepted"),
    [(0o777, 0o666, True), (0o777, 0o644, False), (0o775, 0o666, False), (0o1777, 0o666, False)],
)
def test_all_users_may_share_a_file_that_all_could_replace(
    path: Path, directory: int, mode: int, is_accepted: bool
) -> None:
    path.chmod(mode)
    path.parent.chmod(directory)
    with nullcontext() if is_accepted else pytest.raises(SecretFileInvalid):
        read_secret_file(path)


def test_a_kubernetes_volume_is_usable_with_its_default_mode(tmp_path: Path) -> None:
    (tmp_path / "..2026_01_01").mkdir()
    secret = create_secret_file(tmp_path / "..2026_01_01/secret")
    (tmp_path / "..data").symlink_to("..2026_01_01")
    (tmp_path / "secret").symlink_to("..data/secret")
    (tmp_path / "secret").chmod(0o644)
    assert read_secret_file(tmp_path / "secret") == (secret,)


@pytest.mark.parametrize("text", ["", "hunter2", "ab" * 31, "ab" * 33, ("ab" * 32 + "\n") * 3])
def test_a_malformed_file_is_refused_and_not_quoted(path: Path, text: str) -> None:
    path.write_text(text)
    with pytest.raises(SecretFileInvalid, match="not a secret file") as raised:
        read_secret_file(path)
    assert "hunter2" not in raised.value.reason
    assert "abab" not in raised.value.reason


def test_a_named_pipe_is_refused_without_waiting(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "pipe", 0o600)
    with pytest.raises(SecretFileInvalid, match="not a file"):
        read_secret_file(tmp_path / "pipe")


def test_a_rotation_adds_a_secret_and_its_end_removes_the_old_one(path: Path) -> None:
    (old,) = read_secret_file(path)
    with pytest.raises(SecretFileInvalid, match="no rotation is in progress"):
        finish_rotation(path)
    begin_rotation(path)
    first, new = read_secret_file(path)
    assert first == old != new
    with pytest.raises(SecretFileInvalid, match="already in progress"):
        begin_rotation(path)
    finish_rotation(path)
    assert read_secret_file(path) == (new,)
    assert os.listdir(path.parent) == ["secret"]


@as_root
def test_a_rotation_by_root_keeps_the_owner(path: Path) -> None:
    os.chown(path, NOBODY, NOBODY)
    begin_rotation(path)
    assert (path.stat().st_uid, path.stat().st_gid) == (NOBODY, NOBODY)


def test_no_part_of_a_copy_replaces_the_old_secret(path: Path) -> None:
    file = SecretFile(path)
    (old,) = file.secrets
    begin_rotation(path)
    content = path.read_bytes()
    for length in range(len(content) + 1):
        path.write_bytes(content[:length])
        file.reload()
        assert file.secrets[0] == old
    assert (len(file.secrets), file.problem) == (2, "")


def test_the_name_of_a_new_secret_file_is_durable(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    names = durable_names(tmp_path, monkeypatch)
    create_secret_file(tmp_path / "secret")
    assert names == {"secret"}
