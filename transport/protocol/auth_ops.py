"""Operations on users, roles, permissions and tokens. Engine, node, client and API share them.

A request without a CallerHeader runs as the administrator. A node puts a TokenHeader in front of
each request of a token, so a SessionHeader after it must name a session of that user. The gateway
puts the header of its caller after its own SessionHeader.
"""

from enum import IntEnum
from typing import Annotated, ClassVar, Final, NamedTuple, TypeAlias

from msgspec import Meta

from metastore.transport.protocol.operations import Header, Int64, Operation, Rights
from metastore.transport.protocol.results import StoreOk
from metastore.transport.protocol.rules import (
    KEY_CHARACTERS,
    NAME_CHARACTERS_MAX,
    PASSWORD_HASH_BYTES_MAX,
    SECRET_BYTES,
)


class Need(IntEnum):
    """The permission that a PermissionCheck asks about."""

    READ = 1
    WRITE = 2
    ADMIN = 3  # requires the `root` role; `key` and `range_end` are ignored


class Permission(IntEnum):
    """Permissions of a role, with the numbers of etcd."""

    READ = 0
    WRITE = 1
    READWRITE = 2


ROOT = "root"  # the user that must exist while auth is on, and the role that allows everything


Name: TypeAlias = Annotated[str, Meta(max_length=NAME_CHARACTERS_MAX)]
PublicKey: TypeAlias = Annotated[
    str, Meta(min_length=KEY_CHARACTERS, max_length=KEY_CHARACTERS, pattern=r"^[\x00-\x7f]*$")
]
PasswordHash: TypeAlias = Annotated[bytes, Meta(max_length=PASSWORD_HASH_BYTES_MAX)]
Grant: TypeAlias = tuple[Permission, bytes, bytes]
"""(permission, key, range_end)"""


# Headers


class _NamesCaller(Header, frozen=True):
    """Names the user of a request. The store refuses the whole request unless the user may perform
    every operation in it."""

    is_read = True
    is_idempotent = True


class UserFlag:
    """The flags of a UserHeader, with which the gateway describes its cluster."""

    # The gateway has seen auth on. AuthEnable creates no auth revision, so only this flag shows
    # that a node has not applied it yet.
    AUTH_ON: Final = 1
    # Set if the cluster has a secret and the gateway rejects anonymous callers. Users then need the
    # same permissions as tokens to grant and view leases.
    STRICT: Final = 2


class UserHeader(_NamesCaller, frozen=True, tag=17):
    """A user of the etcd API, whose permissions are checked only while auth is on.

    `auth_revision` is the revision of users and roles at which the gateway looked up the user. The
    store refuses the request if users or roles have changed since, even while auth is off. The
    gateway must then look up the user again."""

    user: Name  # "" if the caller gave no name
    auth_revision: Int64
    flags: Annotated[int, Meta(ge=0, lt=2 * UserFlag.STRICT)]


class TokenHeader(_NamesCaller, frozen=True, tag=25):
    """The user of the token with this public key. A token is always checked."""

    key: PublicKey


CallerHeader: TypeAlias = UserHeader | TokenHeader


# Results


class AuthStatusOk(StoreOk, frozen=True):
    is_enabled: bool
    auth_revision: int


class CredentialsOk(StoreOk, frozen=True):
    is_enabled: bool
    auth_revision: int
    password_hash: bytes  # b"" if the user has no password
    # The auth revision at which the password was set; 0 if the user does not exist.
    password_revision: int
    token_secret: bytes


class NamesOk(StoreOk, frozen=True):
    names: tuple[str, ...]  # user names or role names, sorted


class GrantsOk(StoreOk, frozen=True):
    grants: tuple[tuple[int, bytes, bytes], ...]  # (permission, key, range_end), sorted by key


class TokenRecord(NamedTuple):
    user: str
    id: int
    key: str
    roles: tuple[str, ...]
    grants: tuple[tuple[int, bytes, bytes], ...]
    fingerprints: tuple[str, ...]


class TokensOk(StoreOk, frozen=True):
    tokens: tuple[TokenRecord, ...]  # sorted by user and id


# Auth as a whole


class AuthChange(Operation, frozen=True):
    """The base of the operations that change users, roles or tokens."""

    result_type: ClassVar[type[StoreOk]] = StoreOk


class AuthRead(Operation, frozen=True):
    """The base of the operations that read users, roles or tokens."""

    is_read = True
    has_read_cost = True


class AuthEnable(AuthChange, frozen=True, tag=65):
    """Turns auth on. The secret of an earlier AuthEnable stays in use until an AuthDisable."""

    token_secret: Annotated[bytes, Meta(min_length=SECRET_BYTES, max_length=SECRET_BYTES)]


class AuthDisable(AuthChange, frozen=True, tag=66):
    pass


class AuthStatus(AuthRead, frozen=True, tag=67):
    result_type = AuthStatusOk


class CredentialsGet(AuthRead, frozen=True, tag=81):
    """For the gateway, which checks passwords and tokens. It is refused after a CallerHeader."""

    user: Name

    result_type = CredentialsOk


class PermissionCheck(AuthRead, frozen=True, tag=82):
    """Succeeds if the user of the header has this permission."""

    need: Need
    key: bytes
    range_end: bytes

    def missing_permission(self, rights: Rights) -> str:
        if self.need == Need.READ:
            return rights.missing_to_read(self.key, self.range_end)
        if self.need == Need.WRITE:
            return rights.missing_to_write(self.key, self.range_end)
        return rights.missing_to_administer()


# Users


class UserAdd(AuthChange, frozen=True, tag=68):
    user: Name
    password_hash: PasswordHash  # with b"", the user cannot log in with a password


class UserDelete(AuthChange, frozen=True, tag=69):
    user: Name


class UserChangePassword(AuthChange, frozen=True, tag=70):
    user: Name
    password_hash: PasswordHash


class UserGrant(AuthChange, frozen=True, tag=71):
    user: Name
    role: Name


class UserRevoke(AuthChange, frozen=True, tag=72):
    user: Name
    role: Name


class UserGet(AuthRead, frozen=True, tag=73):
    """Reads the roles of a user."""

    user: Name

    result_type = NamesOk

    def missing_permission(self, rights: Rights) -> str:
        return rights.missing_to_see_user(self.user)


class ListUsers(AuthRead, frozen=True, tag=74):
    result_type = NamesOk


# Roles


class RoleAdd(AuthChange, frozen=True, tag=75):
    role: Name


class RoleDelete(AuthChange, frozen=True, tag=76):
    role: Name


class RoleGrant(AuthChange, frozen=True, tag=77):
    role: Name
    permission: Permission
    key: bytes
    range_end: bytes


class RoleRevoke(AuthChange, frozen=True, tag=78):
    role: Name
    key: bytes
    range_end: bytes


class RoleGet(AuthRead, frozen=True, tag=79):
    role: Name

    result_type = GrantsOk

    def missing_permission(self, rights: Rights) -> str:
        return rights.missing_to_see_role(self.role)


class ListRoles(AuthRead, frozen=True, tag=80):
    result_type = NamesOk


# Tokens


class TokenAdd(AuthChange, frozen=True, tag=83):
    """Adds a token. `grants` become the permissions of the user and of its role of the same name,
    which are created if necessary. Without grants, the user must exist. `fingerprints` name the
    secrets with which its URL works, and are only shown."""

    user: Name
    key: PublicKey
    grants: tuple[Grant, ...]
    fingerprints: Annotated[tuple[Annotated[str, Meta(max_length=16)], ...], Meta(max_length=2)]

    result_type = TokensOk


class TokenRevoke(AuthChange, frozen=True, tag=84):
    user: Name
    token_id: Int64  # 0 means all tokens of the user

    result_type = TokensOk


class ListTokens(AuthRead, frozen=True, tag=85):
    result_type = TokensOk


class TokenGet(AuthRead, frozen=True, tag=86):
    key: Name

    result_type = TokensOk


AuthOperation: TypeAlias = (
    AuthEnable
    | AuthDisable
    | AuthStatus
    | CredentialsGet
    | PermissionCheck
    | UserAdd
    | UserDelete
    | UserChangePassword
    | UserGrant
    | UserRevoke
    | UserGet
    | ListUsers
    | RoleAdd
    | RoleDelete
    | RoleGrant
    | RoleRevoke
    | RoleGet
    | ListRoles
    | TokenAdd
    | TokenRevoke
    | ListTokens
    | TokenGet
)
