"""Converts users and roles from and to the format of etcd's database.

Both systems store passwords as bcrypt hashes, so the hashes are copied. The secret that signs
tokens is not copied, because etcd has none. A secret derived from the file would be known to
everyone who has the file. So a gateway gives the cluster a new secret.

    auth       authEnabled 1, authRevision 8
    authUsers  name: User {1 name, 2 password, 3 roles, 4 options {1 no_password}}
    authRoles  name: Role {1 name, 2 keyPermission {1 permType, 2 key, 3 range_end}}
"""

from collections.abc import Iterable, Iterator

from metastore.engines.auth.tables import FIRST_AUTH_REVISION, AuthTables, Grant, User
from metastore.node.offline.etcd import buckets
from metastore.node.offline.etcd.bolt import BoltReader, BoltWriter
from metastore.node.offline.etcd.messages import BadMessage, decode, encode, fields
from metastore.transport.protocol.auth_ops import Permission

ENABLED = b"authEnabled"
REVISION = b"authRevision"
_NO_PASSWORD = encode((1, 1))  # the options of a User

Items = Iterator[tuple[bytes, bytes]]


def write_auth(writer: BoltWriter, auth: AuthTables) -> None:
    writer.bucket(buckets.AUTH, _scalars(auth))
    writer.bucket(buckets.AUTH_ROLES, _roles(auth))
    writer.bucket(buckets.AUTH_USERS, _users(auth))


def read_auth(reader: BoltReader, auth: AuthTables) -> None:
    """Reads users and roles into empty tables. Raises BadMessage if a user or a role is malformed.
    Raises StorageDamaged if the file is damaged."""
    for name, value in reader.items(buckets.AUTH_ROLES):
        if not auth.put_role(_text(name), tuple(_grants(name, value))):
            raise BadMessage(f"the role {name!r} is too large")
    for name, value in reader.items(buckets.AUTH_USERS):
        if not auth.put_user(_text(name), _user(name, value)):
            raise BadMessage(f"the user {name!r} is too large")
    for name, value in reader.items(buckets.AUTH):
        if name == ENABLED:
            auth.is_enabled = value == b"\x01"
        elif name == REVISION:
            if len(value) != buckets.U64.size or value[0] & 0x80:
                raise BadMessage("the revision of users and roles is no number")
            auth.revision = max(FIRST_AUTH_REVISION, buckets.U64.unpack(value)[0])
    # etcd does not store when a password was set. So every password gets the current revision.
    for user, record in list(auth.users.items()):
        auth.put_user(user, record._replace(password_revision=auth.revision))


def _scalars(auth: AuthTables) -> Items:
    yield ENABLED, b"\x01" if auth.is_enabled else b"\x00"
    yield REVISION, buckets.U64.pack(auth.revision)


def _roles(auth: AuthTables) -> Items:
    for name, role in sorted((name.encode(), role) for name, role in auth.roles.items()):
        grants = [(2, encode((1, kind), (2, key), (3, end))) for kind, key, end in role]
        # A grant of READ for an empty key would be an empty message, which is omitted. etcd has no
        # such grant either.
        yield name, encode((1, name), *grants)


def _users(auth: AuthTables) -> Items:
    for name, user in sorted((name.encode(), user) for name, user in auth.users.items()):
        roles = [(3, role.encode()) for role in user.roles]
        options = b"" if user.password_hash else _NO_PASSWORD
        yield name, encode((1, name), (2, user.password_hash), *roles, (4, options))


def _user(name: bytes, data: bytes) -> User:
    values = decode(data, {1: bytes, 2: bytes})
    if values[1] != name:
        raise BadMessage(f"the user {values[1]!r} has the name of another one, {name!r}")
    roles = sorted({_text(role) for role in _repeated(data, 3)})
    return User(values[2], FIRST_AUTH_REVISION, tuple(roles))


def _grants(name: bytes, data: bytes) -> Iterable[Grant]:
    """Returns the permissions of a role by ascending (key, range_end). Each (key, range_end) occurs
    once."""
    if decode(data, {1: bytes})[1] != name:
        raise BadMessage(f"the role {name!r} has another name inside")
    by_range: dict[tuple[bytes, bytes], int] = {}
    for permission in _repeated(data, 2):
        values = decode(permission, {1: int, 2: bytes, 3: bytes})
        if values[1] not in tuple(Permission):
            raise BadMessage(f"the role {name!r} grants {values[1]}, which is no permission")
        by_range[values[2], values[3]] = values[1]
    return [(kind, *range_) for range_, kind in sorted(by_range.items())]


def _repeated(data: bytes, number: int) -> Iterator[bytes]:
    for field_number, value in fields(data):
        if field_number == number:
            if not isinstance(value, bytes):
                raise BadMessage(f"field {number} is of another kind")
            yield value


def _text(name: bytes) -> str:
    try:
        return name.decode()
    except UnicodeDecodeError:
        raise BadMessage(f"the name {name!r} is no text") from None
