"""Interfaces to the environment of a client: time, random numbers, connections and waiting.

core/system_environment.py implements these interfaces with real sockets and clocks. The simulator
has its own implementation, and uses the rest of the client unchanged.
"""

import threading
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Protocol

from metastore.client.connections.client_keys import ClientSecurity
from metastore.transport.encryption.curve_keys import CurveClient

type Sleep = Callable[[float], Awaitable[object]]  # an async function like `asyncio.sleep`


class CannotConnect(Exception):
    """Raised if no connection to an endpoint is possible. The text contains the reason."""


class Channel(Protocol):
    """One connection to one endpoint. Messages arrive complete and in order. A broken channel stays
    broken."""

    is_reached: bool  # whether a connection was established, even if the peer is not a node
    refusal: str  # why the node refused the handshake; empty if it did not

    @property
    def name_failure(self) -> str:
        """The reason why the host name of the endpoint cannot be resolved, or ""."""
        ...

    @property
    def has_partial_frame(self) -> bool:
        """Whether the rest of a frame arrives only if the client keeps reading."""
        ...

    def send(self, frames: Sequence[bytes]) -> bool:
        """Sends one message. Returns False if the channel accepts no more now. Then no part of the
        message was sent, and `Poll.wait` returns when the channel may accept messages again."""
        ...

    def receive_or_none(self) -> Sequence[bytes] | None:
        """Returns the next message that has arrived, or None."""
        ...

    def check_broken(self) -> bool:
        """Returns whether the channel is broken. The caller must then still receive the messages
        that arrived before."""
        ...

    def close(self, linger_ms: int) -> None:
        """Closes the channel. `linger_ms` is the time in milliseconds for sending messages that are
        already in the channel."""
        ...


class Poll(Protocol):
    """Waits for channels. Any thread can call `wake` and `close`. Only the driving thread can call
    the other methods."""

    def watch(self, channels: Sequence[Channel]) -> None:
        """Sets the channels to wait for."""
        ...

    def prepare(self) -> None:
        """Prepares the next `wait`. This is the last call before `wait` while the driver's lock is
        held."""
        ...

    def wait(self, timeout_s: float) -> Sequence[Channel]:
        """Returns the channels that are ready. Returns no channels after `timeout_s` seconds or
        after `wake`."""
        ...

    def wake(self) -> None:
        """Ends `wait`, even if it has not started yet. Never blocks."""
        ...

    def is_waking(self) -> bool:
        """Returns whether this thread is inside `wake`, which other threads then cannot enter."""
        ...

    def close(self) -> None: ...


class Condition(Protocol):
    """The methods of threading.Condition that the client uses."""

    def wait(self, timeout: float | None = None) -> bool: ...
    def notify(self) -> None: ...


class ClientEnvironment(Protocol):
    @property
    def now(self) -> Callable[[], float]:
        """The clock, in seconds. Changes of the system time do not affect it."""
        ...

    @property
    def randbelow(self) -> Callable[[int], int]:
        """Returns a random number from 0 to below the argument. Other clients must not draw the
        same number."""
        ...

    def connect(self, endpoint: str, curve: CurveClient | None) -> Channel:
        """Returns a connection that is being established. With `curve`, the connection is
        encrypted. Raises CannotConnect if no connection is possible."""
        ...

    def local_failure(self) -> str:
        """Returns why the node that this process runs for a folder is failing, or "". Never
        blocks."""
        ...

    def local_refusal(self) -> str:
        """Returns why the cluster has permanently refused the node of the client's folder, or "".
        The client must then use no other node either. Never blocks."""
        ...

    def is_loading(self) -> bool:
        """Returns whether the node of the client's folder is about to answer again: it is starting,
        stopping, or loading its data. False for a node that has failed, is frozen or is remote. Any
        thread may call this method, and it never blocks."""
        ...

    def thread_id(self) -> object:
        """Identifies the current thread. The driver uses this ID to detect a call that interrupts
        another waiting call of the same thread."""
        ...

    def make_poll(self) -> Poll: ...

    def make_condition(self, lock: threading.RLock) -> Condition:
        """Returns a condition for a thread that waits while another thread drives."""
        ...

    def repeat(self, act: Callable[[], bool], pause_s: float) -> None:
        """Calls the method `act` in the background after every pause, until `act` returns False or
        its object is gone. Raises RuntimeError if this is not possible."""
        ...

    def close(self) -> None:
        """Called when the client has closed its connections. Never blocks."""
        ...

    def ask_statuses(
        self, addresses: Sequence[str], limit_s: float, security: ClientSecurity | None
    ) -> dict[str, dict[str, Any]]:
        """Returns the replies of the status sockets, by address; see status_client.py."""
        ...

    async def ask_raft_status(
        self, address: str, limit_s: float, security: ClientSecurity | None, sleep: Sleep
    ) -> dict[str, Any]:
        """Returns one node's reply to `raft_status`; see status_client.py."""
        ...
