"""Operations on users, roles, permissions and tokens. Engine, node, client and API share them.

These operations belong to the table in schema.py. Their second element is the action:

    [AUTH, ENABLE, token_secret]               turns auth on; a secret from an earlier ENABLE stays
                                               in use for signing tokens until a DISABLE
    [AUTH, DISABLE]  [AUTH, STATUS]  [AUTH, USER_LIST]  [AUTH, ROLE_LIST]
    [AUTH, USER_ADD, user, password_hash]      b"": the user cannot log in with a password
    [AUTH, USER_CHANGE_PASSWORD, user, password_hash]
    [AUTH, USER_DELETE, user]  [AUTH, USER_GET, user]
    [AUTH, USER_GRANT, user, role]  [AUTH, USER_REVOKE, user, role]
    [AUTH, ROLE_ADD, role]  [AUTH, ROLE_DELETE, role]  [AUTH, ROLE_GET, role]
    [AUTH, ROLE_GRANT, role, permission, key, range_end]
    [AUTH, ROLE_REVOKE, role, key, range_end]
    [AUTH, CREDENTIALS, user]                  for the gateway, which checks passwords and tokens;
                                               refused after the header of a user
    [AUTH, CHECK, need, key, range_end]        succeeds if the user of the header may do this;
                                               `need` is a Need
    [AUTH, TOKEN_ADD, user, key, [[permission, key, range_end], ...]]
                                               `key` is the public key of the token, in Z85. The
                                               permissions become those of the user and its role of
                                               the same name, which are created if necessary.
                                               Without permissions, the user must exist.
    [AUTH, TOKEN_REVOKE, user, token_id]       token_id 0: all tokens of the user
    [AUTH, TOKEN_LIST]  [AUTH, TOKEN_GET, key]

One of two headers can name the user of a request:

    [AS, user, auth_revision]                  a user of the etcd API; "": the caller gave no name
    [AS_TOKEN, key]                            the user of the token with this public key

`auth_revision` is the revision of users and roles at which the gateway looked up the user. The
store refuses the request if users or roles have changed since, even while auth is off. The gateway
must then look up the user again. While auth is on, the store also refuses the whole request if the
user may not perform every operation in it. A token is checked always.

A request without such a header is the administrator's. A node puts AS_TOKEN in front of each
request of a token, so a SESSION header after it must name a session of that user. The gateway puts
the header of its caller after its own SESSION header.

Results:

    STATUS       [OK, revision, is_enabled, auth_revision]
    USER_GET     [OK, revision, [role, ...]]
    USER_LIST    [OK, revision, [user, ...]]                              sorted by name
    ROLE_LIST    [OK, revision, [role, ...]]                              sorted by name
    ROLE_GET     [OK, revision, [[permission, key, range_end], ...]]      sorted by key
    CREDENTIALS  [OK, revision, is_enabled, auth_revision, password_hash, password_revision,
                  token_secret]      password_revision 0: no such user; hash b"": no password
    TOKEN_...    [OK, revision, [token, ...]]                             sorted by user and id
                 token = [user, token_id, key, [role, ...], [[permission, key, range_end], ...]]
    others       [OK, revision]
"""

from collections.abc import Sequence
from enum import IntEnum
from typing import Any

AS, AUTH, AS_TOKEN = 17, 18, 25
USER_HEADERS = frozenset((AS, AS_TOKEN))


class AuthAction(IntEnum):
    ENABLE = 1
    DISABLE = 2
    STATUS = 3
    USER_ADD = 4
    USER_DELETE = 5
    USER_CHANGE_PASSWORD = 6
    USER_GRANT = 7
    USER_REVOKE = 8
    USER_GET = 9
    USER_LIST = 10
    ROLE_ADD = 11
    ROLE_DELETE = 12
    ROLE_GRANT = 13
    ROLE_REVOKE = 14
    ROLE_GET = 15
    ROLE_LIST = 16
    CREDENTIALS = 17
    CHECK = 18
    TOKEN_ADD = 19
    TOKEN_REVOKE = 20
    TOKEN_LIST = 21
    TOKEN_GET = 22


class Need(IntEnum):
    """The permission that a CHECK asks about."""

    READ = 1  # for the range
    WRITE = 2  # for the range
    ADMIN = 3  # the role root; key and range_end are ignored


class Permission(IntEnum):
    """Permissions of a role, with the numbers of etcd."""

    READ = 0
    WRITE = 1
    READWRITE = 2


ROOT = "root"  # the user that must exist while auth is on, and the role that allows everything
SECRET_BYTES = 32
KEY_CHARACTERS = 40  # of the public key of a token, in Z85

USER_EMPTY = "etcdserver: user name is empty"
ROLE_EMPTY = "etcdserver: role name is empty"
USER_EXISTS = "etcdserver: user name already exists"
USER_NOT_FOUND = "etcdserver: user name not found"
ROLE_EXISTS = "etcdserver: role name already exists"
ROLE_NOT_FOUND = "etcdserver: role name not found"
ROLE_NOT_GRANTED = "etcdserver: role is not granted to the user"
PERMISSION_NOT_GRANTED = "etcdserver: permission is not granted to the role"
PERMISSION_NOT_GIVEN = "etcdserver: permission not given"
ROOT_NOT_FOUND = "etcdserver: root user does not exist"
ROOT_ROLE_NOT_FOUND = "etcdserver: root user does not have root role"
INVALID_MANAGEMENT = "etcdserver: invalid auth management"
AUTH_OLD_REVISION = "etcdserver: revision of auth store is old"
PERMISSION_DENIED = "etcdserver: permission denied"
AUTH_NOT_ENABLED = "etcdserver: authentication is not enabled"
UNKNOWN_TOKEN = "this token was revoked, or belongs to another cluster; ask for a new one"


def as_user(user: str, auth_revision: int) -> Sequence[Any]:
    """Returns the AS header. Only a SESSION header may come before it."""
    return (AS, user, auth_revision)


def as_token(key: str) -> Sequence[Any]:
    """Returns the AS_TOKEN header for the public key of a token."""
    return (AS_TOKEN, key)


def auth(action: AuthAction, *arguments: str | bytes | int | tuple[Any, ...]) -> Sequence[Any]:
    return (AUTH, int(action), *arguments)
