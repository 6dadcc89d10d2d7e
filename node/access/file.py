"""The access file: the public keys of nodes and clients, and the permissions of each client.

    [nodes]
    keys = ["..."]            # one key for all nodes or one per node; both keys during a change

    [clients.web]
    keys = ["..."]
    role = "read"             # or "write" or "admin"
    prefixes = ["app/"]       # without this line, the client may use all keys

Unknown fields are refused, because a misspelt limit would have no effect. This module reads the
file, and permissions.py decides what a client may do. Error messages never contain an invalid key,
because it could be a secret key that was put there by mistake.
"""

import hashlib
import os
import re
import stat
import tomllib
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from types import MappingProxyType
from typing import Any, TypeAlias

from metastore.node import logs
from metastore.node.access.permissions import AccessRole, Grants
from metastore.transport.encryption.curve_keys import check_public_key
from metastore.transport.errors import KeyInvalid

ACCESS_FILE_BYTES_MAX = 1 << 20
PREFIX_BYTES_MAX = 1024
DIGEST_BYTES = 8
NODES = "[nodes]"
_NAME = re.compile(r"[A-Za-z0-9_-]{1,32}")
_LINE = re.compile(r"line \d+")

Fingerprint: TypeAlias = tuple[int, int, int]
"""(mtime in ns, bytes, inode). At least one of these values changes when the file changes."""
_NO_FINGERPRINT: Fingerprint = (0, 0, 0)


class AccessInvalid(Exception):
    """The file cannot be used. The message contains the path, the place in the file and the
    expected value."""

    def __init__(self, path: object, place: str, expected: str) -> None:
        where = f"{path}: {place}" if place else str(path)
        super().__init__(f"access file {where}: {expected}")
        self.path = str(path)
        self.place = place
        self.expected = expected


@dataclass(frozen=True, slots=True)
class Access:
    """The content of an access file. `clients` contains the permissions by public key. A client can
    have several keys. `digest` is equal on two nodes if their files mean the same, even if the
    order or the comments differ."""

    node_keys: frozenset[str]
    clients: Mapping[str, Grants]
    digest: str = field(init=False, compare=False)

    def __post_init__(self) -> None:
        clients = sorted(
            (key, grants.name, str(grants.role), sorted(grants.prefixes))
            for key, grants in self.clients.items()
        )
        content = sorted(self.node_keys), clients
        digest = hashlib.blake2b(repr(content).encode(), digest_size=DIGEST_BYTES).hexdigest()
        object.__setattr__(self, "digest", digest)


def read_access_file(path: str | os.PathLike[str]) -> Access:
    """Returns the content of the file. Raises AccessInvalid."""
    return _parse(path, _read(path)[0])


class AccessFile:
    """The last valid content of the file `path`. Any thread may read `current`, but only one thread
    may call reload_if_changed. The constructor raises AccessInvalid."""

    def __init__(self, path: str | os.PathLike[str], own_public_key: str) -> None:
        self._path = Path(path)
        self._own_public_key = own_public_key
        self._log = logs.get_logger()
        data, self._fingerprint = _read(self._path)
        self.current = self._parse_and_check(data)
        self.problem = ""  # the error in the current file, or "" if it is valid

    def reload_if_changed(self) -> bool:
        """Reads the file again if it has changed. Returns whether `current` has changed.

        An invalid file changes only `problem`, and the error is logged once. The call is cheap if
        the file has not changed."""
        try:
            status = os.stat(self._path)
            if _fingerprint(status) == self._fingerprint:
                return False
            self._fingerprint = _NO_FINGERPRINT  # if reading fails, the next call must read again
            data, self._fingerprint = _read(self._path)
            access = self._parse_and_check(data)
        except OSError as error:
            self._fingerprint = _NO_FINGERPRINT
            self._report_problem(AccessInvalid(self._path, "", error.strerror or str(error)))
            return False
        except AccessInvalid as error:
            self._report_problem(error)
            return False
        self.problem = ""
        is_new = access != self.current
        self.current = access
        self._log.info("access file read again", path=str(self._path), clients=len(access.clients))
        return is_new

    def _parse_and_check(self, data: bytes) -> Access:
        access = _parse(self._path, data)
        if self._own_public_key not in access.node_keys:
            raise AccessInvalid(
                self._path,
                f"{NODES}.keys",
                f'this node\'s own public key is missing; add "{self._own_public_key}" to it, on '
                "every node",
            )
        return access

    def _report_problem(self, error: AccessInvalid) -> None:
        problem = f"{error}; the previous content stays in force"
        if problem != self.problem:
            self.problem = problem
            self._log.error("access file cannot be used", problem=problem)


def _fingerprint(status: os.stat_result) -> Fingerprint:
    return (status.st_mtime_ns, status.st_size, status.st_ino)


def _read(path: str | os.PathLike[str]) -> tuple[bytes, Fingerprint]:
    try:
        # Non-blocking, because a named pipe would otherwise block the loop.
        descriptor = os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
        with open(descriptor, "rb") as file:
            # The status is read before the content. So the next call detects a change during the
            # reading.
            status = os.fstat(descriptor)
            if not stat.S_ISREG(status.st_mode):
                raise AccessInvalid(path, "", "it is not a file")
            if status.st_mode & stat.S_IWOTH:
                raise AccessInvalid(path, "", f"everybody can write it; run `chmod o-w {path}`")
            data = file.read(ACCESS_FILE_BYTES_MAX + 1)
    except OSError as error:
        raise AccessInvalid(path, "", error.strerror or str(error)) from None
    if len(data) > ACCESS_FILE_BYTES_MAX:
        raise AccessInvalid(path, "", f"it has more than {ACCESS_FILE_BYTES_MAX} bytes")
    return data, _fingerprint(status)


def _parse(path: str | os.PathLike[str], data: bytes) -> Access:
    reader = _Reader(path)
    document = reader.document(data)
    reader.check_fields("", document, required=("nodes",), optional=("clients",))
    nodes = reader.table(NODES, document["nodes"])
    reader.check_fields(NODES, nodes, required=("keys",))
    node_keys = frozenset(reader.keys(NODES, nodes["keys"]))
    clients: dict[str, Grants] = {}
    for name, value in reader.table("[clients]", document.get("clients", {})).items():
        if not _NAME.fullmatch(name):
            raise reader.invalid("[clients]", "a name has 1 to 32 letters, digits, - and _")
        place = f"[clients.{name}]"
        client = reader.table(place, value)
        reader.check_fields(place, client, required=("keys", "role"), optional=("prefixes",))
        grants = Grants(name, reader.role(place, client["role"]), reader.prefixes(place, client))
        clients.update(dict.fromkeys(reader.keys(place, client["keys"]), grants))
    return Access(node_keys, MappingProxyType(clients))


class _Reader:
    """Checks the parts of a document. Every method raises AccessInvalid if its part is invalid."""

    def __init__(self, path: str | os.PathLike[str]) -> None:
        self._path = path
        self._owners: dict[str, str] = {}  # the table that contains each key

    def invalid(self, place: str, expected: str) -> AccessInvalid:
        return AccessInvalid(self._path, place, expected)

    def document(self, data: bytes) -> dict[str, Any]:
        try:
            return tomllib.loads(data.decode())
        except UnicodeDecodeError:
            line = None
        except (ValueError, RecursionError) as error:
            line = _LINE.search(str(error))  # the rest of the message may quote the file
        raise self.invalid(line[0] if line else "", "it is not TOML")

    def table(self, place: str, value: object) -> dict[str, Any]:
        if not isinstance(value, dict):
            raise self.invalid(place, "expected a table")
        return value

    def check_fields(
        self,
        place: str,
        table: dict[str, Any],
        *,
        required: tuple[str, ...],
        optional: tuple[str, ...] = (),
    ) -> None:
        allowed = (*required, *optional)
        for name in table:
            if name == "secret":
                raise self.invalid(place, "secret keys do not belong here; public ones only")
            if name not in allowed:
                field_name = repr(name) if _NAME.fullmatch(name) else "a field"
                raise self.invalid(place, f"{field_name} is unknown; expected {', '.join(allowed)}")
        for name in required:
            if name not in table:
                raise self.invalid(place, f"{name!r} is missing")

    def keys(self, place: str, value: object) -> Iterator[str]:
        if not isinstance(value, list) or not value:
            raise self.invalid(f"{place}.keys", "expected a list of at least one public key")
        for position, key in enumerate(value, 1):
            key_place = f"{place}.keys, number {position}"
            try:
                check_public_key(key)
            except KeyInvalid as error:
                raise self.invalid(key_place, str(error)) from None
            if key in self._owners:
                raise self.invalid(key_place, f"the same key is in {self._owners[key]} already")
            self._owners[key] = place
            yield key

    def role(self, place: str, value: object) -> AccessRole:
        if not isinstance(value, str) or value not in tuple(AccessRole):
            raise self.invalid(f"{place}.role", f"expected one of {', '.join(AccessRole)}")
        return AccessRole(value)

    def prefixes(self, place: str, client: dict[str, Any]) -> tuple[bytes, ...]:
        """Returns the prefixes, or an empty tuple if the client may use all keys. An empty list in
        the file is refused, because readers could think that it allows no keys."""
        if "prefixes" not in client:
            return ()
        place, value = f"{place}.prefixes", client["prefixes"]
        if client["role"] == AccessRole.ADMIN:
            raise self.invalid(place, "an admin is not limited to prefixes; leave it out")
        if not isinstance(value, list) or not value:
            raise self.invalid(
                place, "expected a list of at least one text; leave it out to allow every key"
            )
        for prefix in value:
            if not isinstance(prefix, str) or not 0 < len(prefix.encode()) <= PREFIX_BYTES_MAX:
                raise self.invalid(place, f"a prefix is a text of 1 to {PREFIX_BYTES_MAX} bytes")
        return tuple(prefix.encode() for prefix in dict.fromkeys(value))
