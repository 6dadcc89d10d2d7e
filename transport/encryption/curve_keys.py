"""Key files, and the options with which sockets encrypt connections (CURVE, curve25519).

This module reads and writes key files. sockets.py creates the sockets, and zap.py checks which keys
may connect. A secret key never appears in a repr, an error or a log. Error texts do not quote
rejected values, because a secret key in the wrong field looks like a public key.
"""

import os
import stat
import tomllib
from collections.abc import Mapping
from pathlib import Path
from typing import NamedTuple

import zmq
from zmq.utils import z85

from metastore.transport.errors import KeyFileInvalid, KeyInvalid

KEY_BYTES = 32
KEY_CHARACTERS = 40  # 32 bytes in Z85
KEY_FILE_BYTES_MAX = 64 << 10  # a larger file is not a key file; its path is a mistake
OTHERS_MASK = 0o077

PEER_DOMAIN = "peer"
CLIENT_DOMAIN = "client"
STATUS_DOMAIN = "status"
SNAPSHOT_DOMAIN = "snapshot"

_Z85 = "0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ.-:+=^!/*?&<>()[]{}@%$#"
_VALUES = {character: value for value, character in enumerate(_Z85)}
_FIELDS = frozenset(("public", "secret"))


class Keys(NamedTuple):
    """A key pair, both halves in Z85."""

    public: str
    secret: str

    def __repr__(self) -> str:
        return f"Keys(public={self.public!r}, secret=<hidden>)"


class CurveServer(NamedTuple):
    """The encryption options of a listening socket.

    The ZAP handler receives `domain` with every new connection to the socket.
    """

    keys: Keys
    domain: str


class CurveClient(NamedTuple):
    """The encryption options of a connecting socket. The socket connects only to a server that has
    the secret key for `server_key`."""

    keys: Keys
    server_key: str


def new_keys() -> Keys:
    """Returns a new key pair, made from the random numbers of the operating system."""
    public, secret = zmq.curve_keypair()
    return Keys(public.decode("ascii"), secret.decode("ascii"))


def keys_of(private: bytes) -> Keys:
    """Returns the key pair with this private key of KEY_BYTES bytes."""
    secret = z85.encode(private)
    return Keys(zmq.curve_public(secret).decode("ascii"), secret.decode("ascii"))


def check_public_key(text: object) -> None:
    """Raises KeyInvalid unless `text` is a key in Z85."""
    if not isinstance(text, str):
        raise KeyInvalid("a public key is a text of 40 characters")
    if len(text) != KEY_CHARACTERS:
        raise KeyInvalid(f"a public key has {KEY_CHARACTERS} characters, this has {len(text)}")
    if not _is_z85(text):
        raise KeyInvalid("a public key is written in Z85, which this is not")


def read_key_file(path: str | os.PathLike[str]) -> Keys:
    """Returns the key pair in a key file. Raises KeyFileInvalid if the file is missing, is readable
    by other users, or does not contain a matching key pair."""
    path = Path(path)
    document = _parsed(path, _read(path))
    missing = sorted(_FIELDS - set(document))
    if missing:
        raise KeyFileInvalid(path, f"it has no {' and no '.join(missing)} key")
    unknown = len(set(document) - _FIELDS)
    if unknown:
        raise KeyFileInvalid(path, f"it has {unknown} fields besides public and secret")
    public, secret = (_checked_key(path, document, name) for name in ("public", "secret"))
    if zmq.curve_public(secret.encode("ascii")) != public.encode("ascii"):
        raise KeyFileInvalid(path, "its public key does not belong to its secret key")
    return Keys(public, secret)


def key_file_text(keys: Keys) -> str:
    """Returns the content of a key file, with the secret half."""
    return f'public = "{keys.public}"\nsecret = "{keys.secret}"\n'


def write_key_file(path: str | os.PathLike[str], keys: Keys) -> None:
    """Writes and syncs a key file that only its owner can read. Raises KeyFileInvalid if the file
    cannot be written or exists already. An overwritten key could not be restored."""
    path = Path(path)
    try:
        descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    except FileExistsError:
        raise KeyFileInvalid(path, "it exists already, and is not overwritten") from None
    except OSError as error:
        raise KeyFileInvalid(path, error.strerror or str(error)) from None
    try:
        with open(descriptor, "w", encoding="ascii") as file:
            file.write(key_file_text(keys))
            file.flush()
            os.fsync(file.fileno())
        _sync_directory(path.absolute().parent)
    except OSError as error:
        path.unlink(missing_ok=True)  # this call created the file, and the file is incomplete
        raise KeyFileInvalid(path, error.strerror or str(error)) from None


def _checked_key(path: Path, document: Mapping[str, object], name: str) -> str:
    key = document[name]
    if not isinstance(key, str) or len(key) != KEY_CHARACTERS or not _is_z85(key):
        raise KeyFileInvalid(path, f"its {name} key is not {KEY_CHARACTERS} characters of Z85")
    return key


def _is_z85(text: str) -> bool:
    """Returns whether `text` is valid Z85: each five characters encode a number below 2**32."""
    if not all(character in _VALUES for character in text):
        return False
    for start in range(0, len(text), 5):
        number = 0
        for character in text[start : start + 5]:
            number = number * 85 + _VALUES[character]
        if number >= 1 << 32:
            return False
    return True


def _read(path: Path) -> bytes:
    try:
        # Without O_NONBLOCK, opening a named pipe would block the start of the process.
        descriptor = os.open(path, os.O_RDONLY | os.O_NONBLOCK)
    except OSError as error:
        raise KeyFileInvalid(path, error.strerror or str(error)) from None
    try:
        status = os.fstat(descriptor)  # not of `path`, which may name another file by now
        if not stat.S_ISREG(status.st_mode):
            raise KeyFileInvalid(path, "it is not a file")
        mode = stat.S_IMODE(status.st_mode)
        # Kubernetes mounts a secret as a file of root, which the group of the container can read.
        is_mounted = status.st_uid == 0 != os.geteuid()
        if mode & (OTHERS_MASK & ~stat.S_IRGRP if is_mounted else OTHERS_MASK):
            raise KeyFileInvalid(
                path, f"others may read or change it (mode {mode:04o}); run `chmod 600 {path}`"
            )
        data = os.read(descriptor, KEY_FILE_BYTES_MAX + 1)
    except OSError as error:
        raise KeyFileInvalid(path, error.strerror or str(error)) from None
    finally:
        os.close(descriptor)
    if len(data) > KEY_FILE_BYTES_MAX:
        raise KeyFileInvalid(path, "it is too large to be a key file")
    return data


def _parsed(path: Path, data: bytes) -> dict[str, object]:
    try:
        return tomllib.loads(data.decode("utf-8"))
    except (ValueError, RecursionError):
        pass  # outside of `except`, the next error has no context that could quote a secret
    raise KeyFileInvalid(path, 'it is not TOML with public = "..." and secret = "..."')


def _sync_directory(path: Path) -> None:
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
