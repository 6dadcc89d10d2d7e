"""A node's secret: which keys the node accepts, and how it follows a secret rotation.

A CURVE server has only one key, so during a rotation a node listens with the old secret and dials
with both. A node that has finished the rotation can no longer dial nodes that have not. For this
reason, a node also finishes the rotation as soon as it finds a peer listening with the next secret,
which lets the updated files arrive in any order.

Without the `secret_file` setting, nothing is encrypted, and the node binds only to loopback
addresses unless `insecure` or `insecure_plaintext` is set.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, Protocol

import zmq

from metastore.engines.disk.files import UNFINISHED, Files
from metastore.node import logs
from metastore.node.access.audit import user_name
from metastore.node.settings.schema import Settings
from metastore.transport.client_socket import FOLDER_USER
from metastore.transport.encryption.curve_keys import (
    PEER_DOMAIN,
    SNAPSHOT_DOMAIN,
    CurveClient,
    CurveServer,
)
from metastore.transport.encryption.secret import Secret, SecretFile, curves_of
from metastore.transport.handshake_monitor import HandshakeMonitor
from metastore.transport.sockets import MonitorHook
from metastore.transport.zap import ZapHandler

_NODES_ONLY = frozenset((PEER_DOMAIN, SNAPSHOT_DOMAIN))
NOT_A_NODE = "its key was not derived from this cluster's secret"
ROTATED_FILE = "rotated"  # has the fingerprint of the secret to which a peer has led this node
_OUTDATED_FILE = (
    "this node has finished the rotation, so give it the finished secret file, and use new URLs. "
    "To make the old secret and URLs work again, stop all nodes, give each one the file with both "
    "secrets, delete {} (and that file on the other nodes) if it exists, and start them"
)


class KeyedSockets(Protocol):
    """The sockets of a node; see runtime/system_environment.py."""

    def set_secrets(self, secrets: Sequence[Secret], replaced: Secret | None) -> None: ...
    def has_peer_with(self, secret: Secret) -> bool: ...


class NodeSecurity:
    """`secrets` contains the current secret, and the next one during a rotation. Only the loop's
    thread may call `reload` and `on_tick`. Any thread may call the other methods."""

    def __init__(self, file: SecretFile, data_dir: Path) -> None:
        self.file = file
        self.secrets = file.secrets
        self._rotated_file = data_dir / ROTATED_FILE
        with suppress(OSError):
            # The file is outdated if this node has already finished its rotation.
            if self._rotated_file.read_bytes() == self.secrets[-1].fingerprint.encode():
                self.secrets = self.secrets[-1:]
        self._last_read: tuple[Secret, ...] = ()  # the file's secrets at the last `reload`
        self.sockets: KeyedSockets | None = None  # None until the sockets are bound
        self._log = logs.get_logger()

    def is_node(self, key: str) -> bool:
        """Returns whether the public key belongs to the nodes and the administrator. Whoever can
        connect to the socket of a folder is an administrator, too."""
        return key in (self.secrets[0].client.keys.public, FOLDER_USER)

    def why_not(self, domain: str, key: str) -> str:
        """Returns why the owner of `key` may not connect to the socket of this domain, or "".

        The other sockets check the key of each request, because a token can be new or revoked."""
        return NOT_A_NODE if domain in _NODES_ONLY and not self.is_node(key) else ""

    def curves(self) -> list[CurveClient]:
        """Returns the keys with which this node tries to connect to another one."""
        return curves_of(self.secrets)

    @property
    def problem(self) -> str:
        """Returns the problem with the secret file and its remedy, or ""."""
        return self.file.problem and f"{self.file.problem}; the previous secret remains in use"

    def reload(self) -> None:
        """Reads the file again, and uses its secrets. Raises ListenFailed."""
        problem = self.problem
        self.file.reload()
        if self.problem not in ("", problem):
            self._log.error("secret file cannot be used", problem=self.problem)
        secrets = self.file.secrets
        if secrets == self._last_read:
            return
        self._last_read = secrets
        # An outdated file must not bring back a secret that this node has left.
        if secrets[1:] == self.secrets:
            advice = _OUTDATED_FILE.format(self._rotated_file.absolute())
            self._log.warning("ignoring the old secret in the secret file", advice=advice)
        else:
            self._use(secrets, via="file")

    def on_tick(self) -> None:
        """Finishes the rotation if a peer has finished it. Raises ListenFailed."""
        if len(self.secrets) > 1 and self.sockets and self.sockets.has_peer_with(self.secrets[1]):
            self._use(self.secrets[1:], via="peer")
            try:
                self._rotated_file.with_name(ROTATED_FILE + UNFINISHED).unlink(missing_ok=True)
                Files().write_atomically(self._rotated_file, [self.secrets[0].fingerprint.encode()])
            except OSError as error:
                self._log.warning("cannot record the end of the rotation", error=str(error))

    def _use(self, secrets: tuple[Secret, ...], *, via: str) -> None:
        if secrets == self.secrets:
            return
        replaced = None if secrets[0] == self.secrets[0] else self.secrets[0]
        self.secrets = secrets
        if self.sockets is not None:
            self.sockets.set_secrets(secrets, replaced)
        who = "(another node)"
        if via == "file":  # the OS does not record who changed a file, so log its owner
            who = "(unknown)"
            with suppress(OSError):
                who = user_name(self.file.path.stat().st_uid)
        action = "secret replaced" if replaced else "secret file reloaded"
        fingerprints = [secret.fingerprint for secret in secrets]
        self._log.administration(
            action=action, who=who, via=via, outcome="done", fingerprints=fingerprints
        )


def read_security(settings: Settings) -> NodeSecurity | None:
    """Reads the secret file, or returns None if the settings name none. Raises
    SecretFileInvalid."""
    if settings.secret_file is None:
        return None
    return NodeSecurity(SecretFile(settings.secret_file), settings.data_dir)


class HandshakeAuthenticator:
    """Checks the keys of new connections. Without `security`, it only limits their number.

    `died` is called if one of its threads fails."""

    def __init__(
        self,
        context: zmq.Context[Any],
        security: NodeSecurity | None,
        died: Callable[[BaseException], None],
    ) -> None:
        self._security = security
        self._zap: ZapHandler | None = None
        if security is not None:
            self._zap = ZapHandler(context, security.why_not, died)
        self._monitor = HandshakeMonitor(context, died)

    def curve(self, domain: str) -> CurveServer | None:
        """Returns the configuration of a listening socket, or None if nothing is encrypted."""
        security = self._security
        return None if security is None else security.secrets[0].as_server(domain)

    def monitor_hook(self, domain: str) -> MonitorHook:
        """Returns the function that puts a listening socket under the limits for connections."""
        return partial(self._monitor.attach, domain=domain)

    def start(self) -> None:
        """Starts to limit and count connections. Must be called when all sockets listen."""
        self._monitor.start()

    def counters(self) -> dict[str, Any]:
        """Returns {socket: {reason: number of refused connections}}, a copy."""
        counters: dict[str, Any] = {} if self._zap is None else self._zap.counters()
        for domain, reasons in self._monitor.counters().items():
            counters.setdefault(domain, {}).update(reasons)
        return counters

    def close(self) -> None:
        """Stops the threads. Must be called after the watched sockets were closed. Safe to call
        twice."""
        self._monitor.close()
        if self._zap is not None:
            self._zap.close()
