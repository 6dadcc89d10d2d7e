"""Executes the operations on users, roles and tokens, with the same results as etcd.

authorizer.py has already checked the permissions of the
caller. The error texts, the codes and the changes that create a new auth revision were compared
with etcd 3.5:

* Granting a role that the user already has, or enabling auth twice, succeeds and changes nothing.
* A repeated grant of the same range replaces the permission.
* The role root can be granted even if it does not exist.
"""

from bisect import insort
from collections.abc import Callable, Iterable, Mapping
from typing import Any

from metastore.engines.auth.tables import (
    ROLE_ROW,
    TOKEN_ROW,
    USER_ROW,
    AuthTables,
    Role,
    StoredToken,
    User,
)
from metastore.engines.mvcc.key_space import KeySpace
from metastore.transport.protocol.auth_ops import (
    ROOT,
    AuthChange,
    AuthDisable,
    AuthEnable,
    AuthRead,
    AuthStatus,
    AuthStatusOk,
    CredentialsGet,
    CredentialsOk,
    GrantsOk,
    ListRoles,
    ListTokens,
    ListUsers,
    NamesOk,
    PermissionCheck,
    RoleAdd,
    RoleDelete,
    RoleGet,
    RoleGrant,
    RoleRevoke,
    TokenAdd,
    TokenGet,
    TokenRecord,
    TokenRevoke,
    TokensOk,
    UserAdd,
    UserChangePassword,
    UserDelete,
    UserGet,
    UserGrant,
    UserRevoke,
)
from metastore.transport.protocol.failures import Reason
from metastore.transport.protocol.operations import Operation
from metastore.transport.protocol.results import Result, StoreOk

_MISMANAGED = Reason.INVALID_MANAGEMENT.failure
_NO_USER = Reason.USER_NOT_FOUND.failure
_NO_ROLE = Reason.ROLE_NOT_FOUND.failure
_FULL = Reason.AUTH_TOO_LARGE.failure


class AuthOperations:
    """Carries out the operations that schema.decode_request has checked."""

    def __init__(self, tables: AuthTables, keys: KeySpace) -> None:
        self._tables = tables
        self._keys = keys

    def execute(self, operation: Operation) -> Result:
        return _HANDLERS[type(operation)](self, operation)

    # Auth as a whole

    def _enable(self, operation: AuthEnable) -> Result:
        root = self._tables.users.get(ROOT)  # auth cannot be enabled without a root user
        if root is None:
            return Reason.ROOT_NOT_FOUND.failure
        if ROOT not in root.roles:
            return Reason.ROOT_ROLE_NOT_FOUND.failure
        self._tables.enable(operation.token_secret)
        return self._done()  # As in etcd, enabling auth creates no new auth revision.

    def _disable(self, _: AuthDisable) -> Result:
        if self._tables.is_enabled:
            self._tables.disable()
        return self._done()

    def _status(self, _: AuthStatus) -> Result:
        return AuthStatusOk(self._keys.revision, self._tables.is_enabled, self._tables.revision)

    def _credentials(self, operation: CredentialsGet) -> Result:
        tables = self._tables
        user = tables.users.get(operation.user, User(b"", 0))
        return CredentialsOk(
            revision=self._keys.revision,
            is_enabled=tables.is_enabled,
            auth_revision=tables.revision,
            password_hash=user.password_hash,
            password_revision=user.password_revision,
            token_secret=tables.token_secret,
        )

    def _check(self, _: PermissionCheck) -> Result:
        """Succeeds always, because authorizer.py has already refused callers without permission."""
        return self._done()

    # Users

    def _user_add(self, operation: UserAdd) -> Result:
        name = operation.user
        tables = self._tables
        if not name:
            return Reason.USER_EMPTY.failure
        if name in tables.users:
            return Reason.USER_EXISTS.failure
        return self._set_user(name, User(operation.password_hash, tables.revision + 1))

    def _user_delete(self, operation: UserDelete) -> Result:
        name = operation.user
        tables = self._tables
        if tables.is_enabled and name == ROOT:
            return _MISMANAGED
        if name not in tables.users:
            return _NO_USER
        # A later user of the same name must not inherit the tokens.
        tokens = [(TOKEN_ROW, key, None) for key in self._keys_of_tokens(name)]
        tables.change((USER_ROW, name, None), *tokens)
        return self._changed()

    def _user_change_password(self, operation: UserChangePassword) -> Result:
        tables = self._tables
        user = tables.users.get(operation.user)
        if user is None:
            return _NO_USER
        return self._set_user(
            operation.user, User(operation.password_hash, tables.revision + 1, user.roles)
        )

    def _user_grant(self, operation: UserGrant) -> Result:
        name, role = operation.user, operation.role
        user = self._tables.users.get(name)
        if user is None:
            return _NO_USER
        if role != ROOT and role not in self._tables.roles:
            return _NO_ROLE
        if role in user.roles:
            return self._done()
        roles = list(user.roles)
        insort(roles, role)
        return self._set_user(name, user._replace(roles=tuple(roles)))

    def _user_revoke(self, operation: UserRevoke) -> Result:
        name, role = operation.user, operation.role
        if self._tables.is_enabled and name == role == ROOT:
            return _MISMANAGED
        user = self._tables.users.get(name)
        if user is None:
            return _NO_USER
        if role not in user.roles:
            return Reason.ROLE_NOT_GRANTED.failure
        return self._set_user(name, _without_role(user, role))

    def _user_get(self, operation: UserGet) -> Result:
        user = self._tables.users.get(operation.user)
        return _NO_USER if user is None else NamesOk(self._keys.revision, user.roles)

    def _user_list(self, _: ListUsers) -> Result:
        return NamesOk(self._keys.revision, tuple(sorted(self._tables.users)))

    def _set_user(self, name: str, user: User) -> Result:
        return self._changed() if self._tables.put_user(name, user) else _FULL

    # Roles

    def _role_add(self, operation: RoleAdd) -> Result:
        name = operation.role
        if not name:
            return Reason.ROLE_EMPTY.failure
        if name in self._tables.roles:
            return Reason.ROLE_EXISTS.failure
        return self._changed() if self._tables.put_role(name, ()) else _FULL

    def _role_delete(self, operation: RoleDelete) -> Result:
        name = operation.role
        tables = self._tables
        if tables.is_enabled and name == ROOT:
            return _MISMANAGED
        if name not in tables.roles:
            return _NO_ROLE
        tables.change((ROLE_ROW, name, None))
        for holder, user in list(tables.users.items()):
            if name in user.roles:
                # Cannot fail for lack of space, because the user takes fewer bytes than before.
                tables.put_user(holder, _without_role(user, name))
        return self._changed()

    def _role_grant(self, operation: RoleGrant) -> Result:
        name, key, range_end = operation.role, operation.key, operation.range_end
        role = self._tables.roles.get(name)
        if role is None:
            return _NO_ROLE
        others = [grant for grant in role if grant[1:] != (key, range_end)]
        insort(others, (operation.permission.value, key, range_end), key=lambda grant: grant[1:])
        return self._changed() if self._tables.put_role(name, tuple(others)) else _FULL

    def _role_revoke(self, operation: RoleRevoke) -> Result:
        name, key, range_end = operation.role, operation.key, operation.range_end
        role = self._tables.roles.get(name)
        if role is None:
            return _NO_ROLE
        others = tuple(grant for grant in role if grant[1:] != (key, range_end))
        if len(others) == len(role):
            return Reason.PERMISSION_NOT_GRANTED.failure
        # Cannot fail for lack of space, because the role takes fewer bytes than before.
        self._tables.put_role(name, others)
        return self._changed()

    def _role_get(self, operation: RoleGet) -> Result:
        role = self._tables.roles.get(operation.role)
        return _NO_ROLE if role is None else GrantsOk(self._keys.revision, role)

    def _role_list(self, _: ListRoles) -> Result:
        return NamesOk(self._keys.revision, tuple(sorted(self._tables.roles)))

    # Tokens

    def _token_add(self, operation: TokenAdd) -> Result:
        name, key, grants = operation.user, operation.key, operation.grants
        tables = self._tables
        if not name:
            return Reason.USER_EMPTY.failure
        if key in tables.tokens:
            return Reason.TOKEN_EXISTS.failure
        if not grants and name not in tables.users:
            text = f"user {name!r} does not exist; specify the prefixes that it may access"
            return Reason.USER_NOT_FOUND.detailed(text)
        token = StoredToken(name, tables.revision + 1, operation.fingerprints)
        changes: list[Any] = [(TOKEN_ROW, key, token)]
        if grants:
            by_range = {(start, end): permission.value for permission, start, end in grants}
            role = tuple((by_range[keys], *keys) for keys in sorted(by_range))
            user = tables.users.get(name, User(b"", tables.revision + 1))
            if problem := self._why_not_own_role(name, user, role):
                text = f"{problem}; choose another name, or omit the prefixes"
                return Reason.ROLE_CONFLICT.detailed(text)
            changes += (ROLE_ROW, name, role), (USER_ROW, name, user._replace(roles=(name,)))
        if not tables.change(*changes):
            return _FULL
        tables.advance()
        return self._described([key])

    def _why_not_own_role(self, name: str, user: User, role: Role) -> str:
        """Returns why a token would get more than `role`, or why other users would be affected."""
        tables = self._tables
        if name == ROOT:
            return "the root role already grants full access"
        if set(user.roles) - {name}:
            return f"the user {name!r} has other roles"
        is_shared = any(name in one.roles for other, one in tables.users.items() if other != name)
        is_changed = tables.roles.get(name) != role
        return f"other users have the role {name!r}" if is_shared and is_changed else ""

    def _token_revoke(self, operation: TokenRevoke) -> Result:
        name, token_id = operation.user, operation.token_id
        tokens = self._tables.tokens
        keys = [key for key in self._keys_of_tokens(name) if token_id in (0, tokens[key].id)]
        if not keys:
            which = f" {token_id}" if token_id else ""
            return Reason.TOKEN_NOT_FOUND.detailed(f"the user {name!r} has no token{which}")
        revoked = self._described(keys)
        self._tables.change(*((TOKEN_ROW, key, None) for key in keys))
        self._tables.advance()
        return revoked

    def _token_list(self, _: ListTokens) -> Result:
        return self._described(self._tables.tokens)

    def _token_get(self, operation: TokenGet) -> Result:
        return self._described([operation.key] if operation.key in self._tables.tokens else [])

    def _keys_of_tokens(self, name: str) -> list[str]:
        return [key for key, token in self._tables.tokens.items() if token.user == name]

    def _described(self, keys: Iterable[str]) -> TokensOk:
        tables, rows = self._tables, []
        for token, key in sorted((tables.tokens[key], key) for key in keys):
            user = tables.users[token.user]
            grants = tuple(tables.grants_of(user))
            rows.append(
                TokenRecord(token.user, token.id, key, user.roles, grants, token.fingerprints)
            )
        return TokensOk(self._keys.revision, tuple(rows))

    # Results

    def _done(self) -> Result:
        return StoreOk(self._keys.revision)

    def _changed(self) -> Result:
        self._tables.advance()
        return self._done()


# Functions instead of bound methods: bound methods would form a reference cycle. A replaced state
# must be freed without the garbage collector.
_HANDLERS: Mapping[type[Operation], Callable[[AuthOperations, Any], Result]] = {
    AuthEnable: AuthOperations._enable,
    AuthDisable: AuthOperations._disable,
    AuthStatus: AuthOperations._status,
    CredentialsGet: AuthOperations._credentials,
    PermissionCheck: AuthOperations._check,
    UserAdd: AuthOperations._user_add,
    UserDelete: AuthOperations._user_delete,
    UserChangePassword: AuthOperations._user_change_password,
    UserGrant: AuthOperations._user_grant,
    UserRevoke: AuthOperations._user_revoke,
    UserGet: AuthOperations._user_get,
    ListUsers: AuthOperations._user_list,
    RoleAdd: AuthOperations._role_add,
    RoleDelete: AuthOperations._role_delete,
    RoleGrant: AuthOperations._role_grant,
    RoleRevoke: AuthOperations._role_revoke,
    RoleGet: AuthOperations._role_get,
    ListRoles: AuthOperations._role_list,
    TokenAdd: AuthOperations._token_add,
    TokenRevoke: AuthOperations._token_revoke,
    ListTokens: AuthOperations._token_list,
    TokenGet: AuthOperations._token_get,
}
READS = [kind for kind in _HANDLERS if issubclass(kind, AuthRead)]
CHANGES = [kind for kind in _HANDLERS if issubclass(kind, AuthChange)]


def _without_role(user: User, role: str) -> User:
    return user._replace(roles=tuple(held for held in user.roles if held != role))
