"""The states of a process that runs a folder's node.

launcher.py performs the step of each state, except while the node runs. The events then come from
the control thread (control.py). The process may die or give up in any state.

Only a process in the states from STARTING to HANDED_OVER uses the data. There is at most one,
because a process gets there only with the folder's lock, and only after its predecessor has exited.
"""

from enum import Enum, auto

from msgspec.structs import replace

from metastore.embedded.messages import Attach, Failed, Handover, Outdated, Ready, Replace, Start
from metastore.health.releases import version_key

# How long a standalone node keeps running after its last client leaves, so that reloading an
# application does not restart the node.
LINGER_S = 5.0


class State(Enum):
    LOCKING = auto()  # waits for the folder's lock, and then listens
    REQUESTING = auto()  # checks its settings, and asks the running node for the lock and socket
    AWAITING_PREDECESSOR = auto()  # has the lock and socket; waits for the old node to exit
    STARTING = auto()  # reads the snapshot and the log, while clients wait on the socket
    REPLAYING = auto()  # applies the log entries, while clients still wait
    SERVING = auto()
    STOPPING = auto()  # clients that connect now wait for the next node
    HANDED_OVER = auto()  # like STOPPING, but a successor has taken the lock and the socket
    CLEANING_UP = auto()  # removes the socket
    EXITING = auto()


class Event(Enum):
    DONE = auto()  # the current state's action has succeeded, or the node has exited
    NOT_NEEDED = auto()  # another node is already listening, or the old node did not hand over
    OPENED = auto()  # the node has opened its data and is starting its event loop
    LOADED = auto()  # the node can answer requests
    FALLBACK = auto()  # a replacement node could not start with its new settings
    STOP = auto()
    HANDOVER = auto()


TRANSITIONS = {
    State.LOCKING: {Event.DONE: State.STARTING, Event.NOT_NEEDED: State.EXITING},
    State.REQUESTING: {Event.DONE: State.AWAITING_PREDECESSOR, Event.NOT_NEEDED: State.EXITING},
    State.AWAITING_PREDECESSOR: {Event.DONE: State.STARTING},
    State.STARTING: {
        Event.OPENED: State.REPLAYING,
        Event.FALLBACK: State.STARTING,
        Event.DONE: State.CLEANING_UP,
    },
    State.REPLAYING: {Event.LOADED: State.SERVING, Event.DONE: State.CLEANING_UP},
    State.SERVING: {
        Event.STOP: State.STOPPING,
        Event.HANDOVER: State.HANDED_OVER,
        Event.DONE: State.CLEANING_UP,
    },
    State.STOPPING: {Event.DONE: State.CLEANING_UP},
    State.HANDED_OVER: {Event.DONE: State.EXITING},
    State.CLEANING_UP: {Event.DONE: State.EXITING},
}


class NodeStateMachine:
    """`start` and `replaces` come from the Launch message, and `version` is this process's."""

    def __init__(self, start: Start, version: str, *, replaces: bool) -> None:
        self.state = State.REQUESTING if replaces else State.LOCKING
        # A user that was started before a downgrade must not replace the node again and again.
        self.start = replace(start, version=max(start.version, version, key=version_key))
        self.is_fallback = False  # whether the node has returned to the last start's settings
        self._is_successor = replaces
        self._successor: object = None  # the control connection of the process that takes over
        self._needed_at: float | None = None

    def handle(self, event: Event) -> None:
        self.state = TRANSITIONS[self.state][event]

    def reply_or_none(
        self, request: Attach | Replace, ready: Ready, *, differs: bool
    ) -> Ready | Outdated | Handover | None:
        """`ready` describes the node. `differs` says whether the request changes its settings."""
        if self.state is not State.SERVING:
            return None
        wanted, own = version_key(request.start.version), version_key(self.start.version)
        # Another successor was faster, and this one may be unable to read that release's data.
        if isinstance(request, Replace) and request.release != ready.release:
            return ready
        has_host = bool(ready.missing_host) and request.start.host == ready.missing_host
        # An older version must not move the node, or the newer one would take it back each time.
        if not (differs or wanted > own or (has_host and wanted == own)):
            return ready
        return Outdated(differs, ready.release) if isinstance(request, Attach) else Handover()

    def on_stop(self, successor: object = None) -> None:
        """Records that the node begins to stop. `successor` is the connection that got Handover."""
        self.handle(Event.STOP if successor is None else Event.HANDOVER)
        self._successor = successor

    def on_disconnect(self, connection: object, now: float) -> bool:
        """Returns whether the driver may close a connection whose peer has left. A successor seems
        to leave when it forks, but still waits for its connection to end with this process."""
        self._needed_at = now
        return connection is not self._successor

    def on_tick(self, now: float, *, is_needed: bool, is_saving: bool = False) -> bool:
        """Returns whether the node must stop, because neither users nor other members need it.

        A stop cancels a long snapshot. A folder that is only used briefly would then never get one,
        and its log would keep growing."""
        if is_needed or self._needed_at is None:
            self._needed_at = now
        return now >= self._needed_at + LINGER_S and not is_saving

    def on_end(self, failure: Failed | None) -> Failed | None:
        """Records the end of the node. Returns the failure for all users that are attached or are
        waiting on the socket, unless the socket now belongs to a successor."""
        state, start = self.state, self.start
        # Settings that fail must not take a member away from its cluster.
        if state is State.STARTING and self._is_successor and start.settings:
            self.start, self.is_fallback = replace(start, settings={}), True
            self.handle(Event.FALLBACK)
        else:
            self.handle(Event.DONE)
        return replace(failure, start=start) if failure and state is not State.HANDED_OVER else None
