"""The cluster secret: its file, the CURVE keys that are derived from it, and its rotation.

The file contains one secret as 64 hex digits. During a rotation, a second line contains the next
secret. Lines that begin with # are comments. No repr, error or log contains text from the file.
"""

import hmac
import os
import re
import secrets
import shlex
import stat
from codecs import BOM_UTF8
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cached_property
from pathlib import Path

from metastore.base import system
from metastore.base.atomic_files import atomic_write
from metastore.base.private_files import FILE_MODE
from metastore.base.trusted_paths import FilePath, behind_link, entry_of, open_path
from metastore.transport.encryption.curve_keys import (
    KEY_BYTES,
    CurveClient,
    CurveServer,
    Keys,
    keys_of,
)
from metastore.transport.encryption.tokens import without_tokens
from metastore.transport.errors import SecretFileInvalid

FILE_BYTES_MAX = 4096
_SALT = b"metastore cluster secret"
_SECRET = re.compile(rb"[0-9a-fA-F]{64}")
_HEADING = "# The secret of a MetaStore cluster. It gives all rights. Protect it like the data.\n"
_NEXT = "# The next secret. `metastore secret finish` removes the one above.\n"


def hkdf_sha256(key: bytes, salt: bytes, info: bytes, length: int) -> bytes:
    """Returns `length` bytes that are derived from `key` (RFC 5869)."""
    extracted = hmac.digest(salt, key, "sha256")
    output = block = b""
    while len(output) < length:
        block = hmac.digest(extracted, block + info + bytes([len(output) // 32 + 1]), "sha256")
        output += block
    return output[:length]


@dataclass(frozen=True)
class Secret:
    """One secret, and the keys that are derived from it."""

    value: bytes = field(repr=False)

    @cached_property
    def server(self) -> Keys:
        """The keys with which all nodes listen. The public half is the cluster's public key."""
        return keys_of(hkdf_sha256(self.value, _SALT, b"server key", KEY_BYTES))

    @cached_property
    def client(self) -> CurveClient:
        """The keys with which nodes and the administrator connect."""
        keys = keys_of(hkdf_sha256(self.value, _SALT, b"client key", KEY_BYTES))
        return CurveClient(keys, self.server.public)

    @cached_property
    def fingerprint(self) -> str:
        return fingerprint_of(self.server.public)

    def as_server(self, domain: str) -> CurveServer:
        """Returns the encryption options of a listening socket. `domain` is its ZAP domain."""
        return CurveServer(self.server, domain)


def fingerprint_of(cluster_key: str) -> str:
    """Returns a short name of a secret for logs and the status, from the cluster's public key. It
    reveals neither of them."""
    return hkdf_sha256(cluster_key.encode(), _SALT, b"fingerprint", 4).hex()


def new_secret() -> Secret:
    """Returns a secret from the random numbers of the operating system."""
    return Secret(secrets.token_bytes(KEY_BYTES))


def curves_of(content: Sequence[Secret]) -> list[CurveClient]:
    """Returns the keys with which the owner of these secrets tries to connect, the newest first."""
    return [secret.client for secret in reversed(content)]


def read_secret_file(path: FilePath) -> tuple[Secret, ...]:
    """Returns the secret, followed by the next one during a rotation. Raises SecretFileInvalid if
    the file is missing or malformed, or if other users have access to it."""
    lines = [line.strip() for line in _read(Path(path)).removeprefix(BOM_UTF8).splitlines()]
    lines = [line for line in lines if line and not line.startswith(b"#")]
    if not 1 <= len(lines) <= 2 or not all(map(_SECRET.fullmatch, lines)):
        reason = (
            "it is not a secret file; copy the file from a node, or run `metastore secret create`"
        )
        raise SecretFileInvalid(path, reason)
    return tuple(dict.fromkeys(Secret(bytes.fromhex(line.decode())) for line in lines))


class SecretFile:
    """The last valid content of a secret file. The constructor raises SecretFileInvalid."""

    def __init__(self, path: FilePath) -> None:
        self.path = Path(path).absolute()  # stays valid if the working directory changes
        self.secrets = read_secret_file(path)
        self.problem = ""  # why the last reload failed, or "" if it did not fail

    def reload(self) -> None:
        """Reads the file again. An invalid file changes only `problem`. Any thread may call
        this."""
        try:
            found = read_secret_file(self.path)
        except SecretFileInvalid as error:
            self.problem = str(error)
            return
        self.problem = ""
        # Replace the Secret objects only after a change, because they cache their derived keys.
        if found != self.secrets:
            self.secrets = found


def create_secret_file(path: FilePath) -> Secret:
    """Writes a new secret to a new file that only its owner can read. Raises SecretFileInvalid if
    the file exists or cannot be written."""
    path, secret = Path(path), new_secret()
    try:
        with entry_of(path, follows_link=False) as (directory, name):
            flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL
            with open(os.open(name, flags, FILE_MODE, dir_fd=directory), "wb") as file:
                try:
                    file.write(file_content([secret]))
                    file.flush()
                    system.sync_file(file.fileno())
                except OSError:
                    os.unlink(name, dir_fd=directory)  # do not leave an incomplete file behind
                    raise
            system.sync_file(directory)
    except FileExistsError:
        reason = (
            "it already exists; use `metastore secret rotate` to replace the secret of a cluster"
        )
        raise SecretFileInvalid(path, reason) from None
    except OSError as error:
        raise SecretFileInvalid(path, error.strerror or str(error)) from None
    return secret


def begin_rotation(path: FilePath) -> None:
    """Adds a next secret to the file. Raises SecretFileInvalid, for example if a rotation is
    already in progress."""
    found = read_secret_file(path)
    if len(found) > 1:
        reason = "a rotation is already in progress; complete it with `metastore secret finish`"
        raise SecretFileInvalid(path, reason)
    _replace(Path(path), [*found, new_secret()])


def finish_rotation(path: FilePath) -> None:
    """Removes the old secret from the file. Raises SecretFileInvalid, for example if no rotation is
    in progress."""
    found = read_secret_file(path)
    if len(found) == 1:
        reason = "no rotation is in progress; start one with `metastore secret rotate`"
        raise SecretFileInvalid(path, reason)
    _replace(Path(path), found[1:])


def file_content(content: Sequence[Secret]) -> bytes:
    """Returns the bytes of a file with these secrets. The old secret comes first, so a node that
    reads half of a copy does not finish the rotation."""
    return (_HEADING + _NEXT.join(f"{secret.value.hex()}\n" for secret in content)).encode()


def _replace(path: Path, content: Sequence[Secret]) -> None:
    try:
        status, target = path.stat(), behind_link(path)
        # The kernel can resolve a link through /proc/PID/root in another mount namespace.
        if not os.path.samestat(status, target.lstat()):
            raise SecretFileInvalid(path, "it links into another container; run the command there")
        with atomic_write(path) as file:
            # Root often changes the file of the user that runs the node.
            with suppress(PermissionError):
                os.fchown(file.fileno(), status.st_uid, -1)
            file.write(file_content(content))
    except OSError as error:
        raise SecretFileInvalid(path, error.strerror or str(error)) from None


def _read(path: Path) -> bytes:
    try:
        # Without O_NONBLOCK, opening a named pipe would block the process.
        descriptor = open_path(path, os.O_RDONLY | os.O_NONBLOCK)
        try:
            # Check the open file, because `path` may have been replaced by now.
            _check_access(path, os.fstat(descriptor))
            return os.read(descriptor, FILE_BYTES_MAX)
        finally:
            os.close(descriptor)
    except OSError as error:
        shown = without_tokens(str(path))  # the path could be a URL with a token, given by mistake
        raise SecretFileInvalid(shown, error.strerror or str(error)) from None


def _check_access(path: Path, status: os.stat_result) -> None:
    if not stat.S_ISREG(status.st_mode):
        raise SecretFileInvalid(path, "it is not a file")
    mode = stat.S_IMODE(status.st_mode)
    forbidden = 0o077
    # systemd and Kubernetes give the file to the service's group.
    if status.st_uid == 0 or _is_read_only_for_own_group(path, status):
        forbidden &= ~stat.S_IRGRP
    if mode & forbidden and _can_group_replace(path, status):
        forbidden &= ~(stat.S_IRGRP | stat.S_IWGRP)
    # Anyone could replace the file anyway, as in a shared Kubernetes emptyDir volume.
    if mode & stat.S_IWOTH and _can_replace(path, stat.S_IWOTH):
        forbidden &= ~0o066
    if mode & forbidden and _is_in_kubernetes_volume(path):
        forbidden &= ~(stat.S_IRGRP | stat.S_IROTH)
    if mode & forbidden:
        command = shlex.join(["chmod", "600", str(path)])
        reason = f"other users can read or change it (mode {mode:04o}); run `{command}`"
        raise SecretFileInvalid(path, reason)


def _is_read_only_for_own_group(path: Path, status: os.stat_result) -> bool:
    if status.st_gid not in (os.getegid(), *os.getgroups()):
        return False
    return not status.st_mode & 0o222 or bool(os.statvfs(path).f_flag & os.ST_RDONLY)


def _can_group_replace(path: Path, status: os.stat_result) -> bool:
    """Returns whether the group of the file controls its directory anyway, as in a shared folder of
    `metastore.open`. Kubernetes lets the fsGroup write every file of a volume."""
    has_same_group = behind_link(path).parent.stat().st_gid == status.st_gid
    return has_same_group and _can_replace(path, stat.S_IWGRP)


def _can_replace(path: Path, write_bit: int) -> bool:
    return system.effective_mode(behind_link(path).parent) & (write_bit | stat.S_ISVTX) == write_bit


def _is_in_kubernetes_volume(path: Path) -> bool:
    """Returns whether the file has the layout of a mounted Secret. Its default mode is 0644, but
    only the pod can see it."""
    return os.path.realpath(path) == os.path.realpath(path.parent / "..data" / path.name)
