"""The control messages. Each is a JSON object on one line, whose "kind" is its lowercase name.

No message on the socket ever names an executable.

Processes of different releases share a folder, so each message has a "protocol" version. Readers
ignore unknown keys and unknown kinds, and a release raises the version only for a change that
earlier releases must not ignore. A node answers a message of a later protocol with Failed, which
tells the sender the protocol to use instead.
"""

import json
from typing import Any

import msgspec

CONTROL_PROTOCOL_VERSION = 1
LAUNCH_VARIABLE = "_METASTORE_LAUNCH"


class LaterRelease(ValueError):
    """A file or a message has a version that this release cannot read."""


class Start(msgspec.Struct, frozen=True):
    """Describes the node that a user wants.

    settings: values by their names in docs/operations/settings.md, in environment variable syntax.
        They override the last start's settings. An empty string restores the default.
    version: the user's version, or "" if the user accepts an older node.
    known: the settings of the user's previous node, in case the folder has lost them.
    host: the node's `missing_host` if this user's network has that host, otherwise "".
    """

    settings: dict[str, str]
    version: str
    known: dict[str, str]
    host: str = ""


class Message(msgspec.Struct, frozen=True, kw_only=True, tag_field="kind", tag=str.lower):
    protocol: int = CONTROL_PROTOCOL_VERSION


class Attach(Message, frozen=True):
    """From a user. The node replies with Ready, Outdated or Failed."""

    start: Start


class Ready(Message, frozen=True):
    """From the node. `address` and `secret_file` are "" if it has none."""

    address: str
    secret_file: str
    settings: dict[str, str]
    release: dict[str, Any]  # describes the node's MetaStore release; see health/releases.py
    # The host at which it should be reachable, if its network lacks that host.
    missing_host: str = ""


class Outdated(Message, frozen=True):
    """From the node: the user must start a successor, because the user has other settings, a newer
    version or the missing host."""

    has_other_settings: bool
    release: dict[str, Any]


class Launch(Message, frozen=True):
    """From a user to the process that it starts, in LAUNCH_VARIABLE."""

    start: Start
    replaces: Outdated | None  # the reply from the node to be replaced; None for a normal start
    wait_s: float  # how long to wait for the folder's lock, or for the running node's reply
    owner: int  # the user ID of the folder's owner, as the launching process saw it
    import_path: list[str]


class Replace(Message, frozen=True):
    """From a successor. The node replies with Handover, or with Ready if it stays."""

    start: Start
    release: dict[str, Any]  # the release of the node that is to be replaced


class Handover(Message, frozen=True):
    """From the node, with the descriptors of the lock and the socket. The node then stops."""


class Leases(Message, frozen=True):
    """From a user: the leases to revoke when its process exits."""

    ids: list[int]


class Stop(Message, frozen=True):
    """From `metastore stop`. The node replies with Stopping."""


class Stopping(Message, frozen=True):
    """From the node: the reply to Stop. All users also get it when a stop begins."""

    users: list[int]  # PIDs of the processes that use the folder; empty except in a reply to Stop


class Failed(Message, frozen=True):
    """From a node process that cannot run, or cannot serve this connection."""

    text: str
    error: str = "NodeStopped"  # the name of a class in client/errors.py
    is_refused: bool = False  # True if the cluster refused the node, which must then not restart
    # The start request that failed; None if the failure is not specific to one request.
    start: Start | None = None


_KINDS = {kind.__name__.lower(): kind for kind in Message.__subclasses__()}


def encode(message: Message) -> bytes:
    # Unlike msgspec.json, the json module accepts paths that are not valid UTF-8.
    return json.dumps(msgspec.to_builtins(message)).encode() + b"\n"


def decode_or_none(line: bytes) -> Message | None:
    """Returns None for an unknown kind. Raises LaterRelease, or another ValueError if the message
    is malformed."""
    match json_or_none(line):
        case {"protocol": int(version)} if version > CONTROL_PROTOCOL_VERSION:
            raise LaterRelease(
                f"a control message comes from a later release of MetaStore (protocol {version}, "
                f"but its receiver supports protocol {CONTROL_PROTOCOL_VERSION}); use that release "
                "for all processes that share the folder"
            )
        case {"protocol": found, "kind": str(kind)} as fields if found == CONTROL_PROTOCOL_VERSION:
            return msgspec.convert(fields, _KINDS[kind]) if kind in _KINDS else None
    raise ValueError("a control message must be a JSON object with a protocol and a kind")


def json_or_none(data: bytes) -> object:
    try:
        return json.loads(data)
    except ValueError, RecursionError:
        return None
