"""Shared code for tests of users and roles: a state with authentication enabled, and requests in a
user's name.
"""

from typing import Any

from metastore.engines.tests.state_machine import Machine
from metastore.transport.protocol.auth_ops import (
    AuthDisable,
    AuthEnable,
    AuthStatus,
    Permission,
    RoleAdd,
    RoleGrant,
    TokenAdd,
    TokenHeader,
    UserAdd,
    UserGrant,
    UserHeader,
)
from metastore.transport.protocol.operations import LeaseGrant, Operation, SessionOpen
from metastore.transport.protocol.results import Code
from metastore.transport.protocol.rules import SECRET_BYTES
from metastore.transport.protocol.schema import put

READ, WRITE, BOTH = Permission
OWN, FOREIGN = 7, 8  # leases: OWN has only keys that "u" may write, FOREIGN also others
SECRET = b"s" * SECRET_BYTES
ROOT_IS_THERE = (
    UserAdd("root", b"hash"),
    UserGrant("root", "root"),
)
ENABLE = AuthEnable(SECRET)
DISABLE = AuthDisable()


def done(*results: Any) -> bool:
    return all(result[0] == Code.OK for result in results)


def revision_of(machine: Machine) -> int:
    """Returns the auth revision."""
    revision: int = machine.read(AuthStatus())[3]
    return revision


def add_user(machine: Machine, name: str, *grants: tuple[Permission, bytes, bytes]) -> None:
    """Adds a user with a role of the same name and these permissions."""
    operations = [
        UserAdd(name, b"hash"),
        RoleAdd(name),
        *(RoleGrant(name, int(grant[0]), *grant[1:]) for grant in grants),
        UserGrant(name, name),
    ]
    assert done(*machine.run(*operations))


def key_of(name: str) -> str:
    """Returns the public key of a token, which shows the name."""
    return name.ljust(40, "-")


def token_add(user: str, *grants: tuple[int, bytes, bytes], key: str = "") -> Operation:
    plain = tuple((int(permission), *keys) for permission, *keys in grants)
    return TokenAdd(user, key_of(key or user), plain, ())


def guarded() -> Machine:
    """Returns a state with authentication enabled and root as the only user."""
    machine = Machine()
    assert done(*machine.run(*ROOT_IS_THERE, ENABLE))
    return machine


def named(machine: Machine, user: str, *operations: Operation) -> Any:
    """Sends one request in the user's name at the current auth revision. Returns the results."""
    return machine.run(UserHeader(user, revision_of(machine), 0), *operations)


def with_token(machine: Machine, user: str, *operations: Operation) -> Any:
    """Sends one request as a node does for the token of this user. Returns the results."""
    return machine.run(TokenHeader(key_of(user)), *operations)


def one_named(machine: Machine, user: str, operation: Operation) -> Any:
    (result,) = named(machine, user, operation)
    return result


def peopled() -> Machine:
    """Returns a state with authentication enabled and the user u. This user may read [a, c) and [c,
    e), read and write [p, q), and write w.
    """
    machine = guarded()
    add_user(
        machine, "u", (READ, b"a", b"c"), (READ, b"c", b"e"), (BOTH, b"p", b"q"), (WRITE, b"w", b"")
    )
    named(machine, "root", LeaseGrant(OWN, 60), LeaseGrant(FOREIGN, 60))
    machine.run(SessionOpen(1))
    machine.run(put(b"p", b"1", lease=OWN), put(b"w", b"1", lease=OWN))
    machine.run(put(b"p1", b"1", lease=FOREIGN), put(b"z", b"1", lease=FOREIGN))
    return machine
