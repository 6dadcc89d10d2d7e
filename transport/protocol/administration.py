"""The administrative operations, and which of their fields appear in the audit log.

Only the fields listed here are logged, so no password, hash, secret or token key can reach a log
even if an operation gains a new field.
"""

from collections.abc import Iterator
from typing import Any

from metastore.transport.protocol import auth_ops, member_ops
from metastore.transport.protocol.auth_ops import Permission
from metastore.transport.protocol.operations import Alarm, AlarmChange, Operation, Unquarantine

EVENT = "administration"  # the event name of all audit log lines
SHOWN_MAX = 64  # names and keys in audit log lines are truncated to this length
GRANTS_SHOWN_MAX = 4

# The action in the log, and the fields that are shown, by the class of an operation or a change.
_ACTIONS: dict[type, tuple[str, tuple[str, ...]]] = {
    auth_ops.AuthEnable: ("auth enable", ()),
    auth_ops.AuthDisable: ("auth disable", ()),
    auth_ops.UserAdd: ("user add", ("user",)),
    auth_ops.UserDelete: ("user delete", ("user",)),
    auth_ops.UserChangePassword: ("user passwd", ("user",)),
    auth_ops.UserGrant: ("user grant-role", ("user", "role")),
    auth_ops.UserRevoke: ("user revoke-role", ("user", "role")),
    auth_ops.RoleAdd: ("role add", ("role",)),
    auth_ops.RoleDelete: ("role delete", ("role",)),
    auth_ops.RoleGrant: ("role grant-permission", ("role", "permission", "key", "range_end")),
    auth_ops.RoleRevoke: ("role revoke-permission", ("role", "key", "range_end")),
    auth_ops.TokenAdd: ("token create", ("user", "grants")),
    auth_ops.TokenRevoke: ("token revoke", ("user",)),
    member_ops.Announcement: ("member add", ("node_id", "role", "peer")),
    member_ops.MemberUpdate: ("member update", ("node_id", "peer", "priority")),
    member_ops.Promote: ("member promote", ("node_id",)),
    member_ops.Remove: ("member remove", ("node_id",)),
    member_ops.MoveLeader: ("move leader", ("node_id",)),
    AlarmChange: ("alarm change", ("alarm", "is_on")),
    Unquarantine: ("lift quarantine", ("node_id",)),
}
KINDS = frozenset((*_ACTIONS, member_ops.ChangeMembers))


def actions_of(operation: Operation) -> Iterator[dict[str, Any]]:
    """Yields the fields of one log line for each administrative action in the operation."""
    parts = operation.changes if isinstance(operation, member_ops.ChangeMembers) else (operation,)
    for part in parts:
        if type(part) in _ACTIONS:
            action, names = _ACTIONS[type(part)]
            fields = {name: _shown(name, getattr(part, name)) for name in names}
            if "node_id" in fields:  # `node_id` is reserved for the node that writes the log line
                fields["member"] = fields.pop("node_id")
            yield {"action": action, **fields}


def shown_grants_of(token: auth_ops.TokenRecord) -> Any:
    """Returns what a token allows, for a field of a log line."""
    if auth_ops.ROOT in token.roles:
        return ["everything"]
    return _shown("grants", token.grants) if token.grants else []


def shortened(text: str | bytes) -> str:
    """Returns a client-supplied string for a field of a log line. base/log_lines.py escapes it."""
    start = text[:SHOWN_MAX]
    shown = start.decode(errors="backslashreplace") if isinstance(start, bytes) else str(start)
    return shown if len(text) <= SHOWN_MAX else f"{shown}..."


def _shown(name: str, value: Any) -> Any:
    if name == "grants":
        if not value:
            return ["same as the user"]
        shown = [
            f"{Permission(kind).name.lower()} {shortened(key)}"
            for kind, key, _ in value[:GRANTS_SHOWN_MAX]
        ]
        return shown + [f"{len(value) - len(shown)} more"] * (len(value) > len(shown))
    if name in ("permission", "alarm"):
        return (Permission if name == "permission" else Alarm)(value).name
    return shortened(value) if isinstance(value, str | bytes) else value
