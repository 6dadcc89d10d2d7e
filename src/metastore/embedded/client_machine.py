"""The states of a process that uses a folder.

Each state names one step for the driver (attachment.py), which passes the step's outcome to
`ClientStateMachine.handle`. Closing the client or interrupting `open` is not an event, because the
driver may stop in any state.
"""

from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum, auto
from typing import Any, cast

from msgspec.structs import replace

from metastore.client.errors import BindFailed, MetastoreError, NodeStopped, SettingsInvalid
from metastore.embedded.messages import Failed, Outdated, Ready, Start
from metastore.health.findings import WARNING, Finding
from metastore.health.releases import version_key

ATTEMPTS_MAX = 40  # maximum number of attempts to connect to the node before giving up
RECOVERY_S = 30.0  # for this long after a restart, errors still mention the node's last failure
KILLS_MAX = 3  # the start fails once this many nodes in a row were killed while loading
PROGRESS_S = 10.0  # how long a node is assumed to be loading after its last sign of progress
_ERRORS = {error.__name__: error for error in (SettingsInvalid, BindFailed, NodeStopped)}


class State(Enum):
    CONNECTING = auto()  # connects to the node's Unix socket in the folder
    STARTING = auto()  # launches a node process, and waits until a node listens on the socket
    ASKING = auto()  # sends Attach, waits for the reply, and answers Ready with Leases
    LOADING = auto()  # keeps waiting for the reply, while the node loads its data
    REPLACING = auto()  # launches a new node, and waits until it takes over from the running node
    GIVING_UP = auto()  # reads the node's log to explain why all connection attempts failed
    ATTACHED = auto()  # waits until the node fails or exits
    FAILED = auto()  # waits to retry until a client call needs the node or the retry delay ends
    REFUSED = auto()  # marks its leases as lost, and waits until files.REFUSAL is deleted
    DETACHED = auto()  # waits until the minimum interval between node restarts has passed


class Event(Enum):
    DONE = auto()  # the current state's action has succeeded
    NO_NODE = auto()  # nobody listens on the socket, or the connection has closed
    PROGRESS = auto()  # the node has loaded more of its data, or has begun to stop
    OUTDATED = auto()
    # Reconnect, because this process has changed its start request, or because the node failed with
    # different settings or an older version.
    RETRY = auto()
    NO_ATTEMPTS = auto()
    FAILURE = auto()
    REFUSAL = auto()  # the cluster has permanently refused the node


_AWAITING_REPLY = {
    Event.DONE: State.ATTACHED,
    Event.PROGRESS: State.LOADING,
    Event.OUTDATED: State.REPLACING,
    Event.NO_NODE: State.CONNECTING,
    Event.RETRY: State.CONNECTING,
}
TRANSITIONS = {
    State.CONNECTING: {Event.DONE: State.ASKING, Event.NO_NODE: State.STARTING},
    State.STARTING: {Event.DONE: State.CONNECTING},
    State.ASKING: _AWAITING_REPLY,
    State.LOADING: _AWAITING_REPLY,
    State.REPLACING: {Event.DONE: State.CONNECTING, Event.RETRY: State.CONNECTING},
    State.GIVING_UP: {},
    State.ATTACHED: {
        Event.PROGRESS: State.ATTACHED,
        Event.NO_NODE: State.DETACHED,
        Event.FAILURE: State.DETACHED,
    },
    State.FAILED: {Event.DONE: State.DETACHED},
    State.REFUSED: {Event.DONE: State.DETACHED},
    State.DETACHED: {Event.DONE: State.CONNECTING},
}
IN_ANY_STATE = {
    Event.NO_ATTEMPTS: State.GIVING_UP,
    Event.FAILURE: State.FAILED,
    Event.REFUSAL: State.REFUSED,
}
# In these states, `open` stops waiting, and returns or raises.
SETTLED = (State.ATTACHED, State.FAILED, State.REFUSED)
WAITING = (State.ASKING, State.LOADING)
# Only these states keep the control connection open, because it keeps the node alive.
CONNECTED = (*WAITING, State.REPLACING, State.ATTACHED)

type ActionResult = Event | Ready | Outdated | Failed | MetastoreError


@dataclass
class ClientStateMachine:
    node: str  # how error messages refer to the node
    version: str  # the MetaStore version of this process
    # Whether this process may replace a running node that already has the requested settings, for
    # example to upgrade the node.
    may_replace: bool
    # Compares the node's release with this process's; see `judge_release`.
    judge: Callable[[str, dict[str, Any]], Finding | None]
    has_host: Callable[[str], bool]  # returns whether a host name refers to this machine
    # Returns the number of consecutive attempts to start the node, including the current attempt,
    # in which the node has not finished loading its data.
    count_starts: Callable[[], int]
    start: Start  # the start request that Attach and Launch messages carry
    state: State = State.CONNECTING
    replaces: Outdated | None = None  # the old node's reply; set only in the state REPLACING
    attempts: int = 1  # connection attempts so far; reset on leaving the DETACHED state
    error: MetastoreError | None = None  # why the previous node exited or did not start
    warning: str = ""  # a message that Attachment logs once
    # True after the cluster refuses the node, until this process attaches to a node again.
    is_refused: bool = False
    _attached_at: float | None = None
    _progress_at: float | None = None

    def handle(self, outcome: ActionResult, now: float) -> None:
        """Moves to the next state. Raises ValueError or TypeError for a malformed message."""
        event = self._event_of(outcome, now)
        transitions = IN_ANY_STATE | TRANSITIONS[self.state]
        if self.state is State.DETACHED:
            # The folder has the settings by now, and another user may have changed them since.
            # If the folder was replaced, the node takes them from `known`.
            self.start = Start({}, self.version if self.may_replace else "", self.start.known)
            self.attempts = 1
        elif transitions[event] is State.CONNECTING:
            self.attempts += 1
            event = Event.NO_ATTEMPTS if self.attempts > ATTEMPTS_MAX else event
        self.replaces = cast(Outdated, outcome) if event is Event.OUTDATED else None
        self.state = transitions[event]

    def problem(self) -> str:
        """Returns why the node is not running, or ""."""
        if self.state is State.LOADING:
            earlier = f", after this failure: {self.error}" if self.error else ""
            return f"{self.node} is loading its data{earlier}"
        cause = "is starting" if self._attached_at is None else "exited and is being restarted"
        return "" if self.state is State.ATTACHED else str(self.error or f"{self.node} {cause}")

    def failure(self, now: float) -> str:
        """Returns why the node is not running, or why it has just been restarted, or "".

        A member accepts users before it receives entries from its leader. If it fails at such an
        entry, it therefore seems to be running for a moment after each restart."""
        if self.state is State.LOADING and not self.is_loading(now):
            return f"{self.problem()} (it shows no progress, so it may be paused)"
        is_recent = self._attached_at is not None and now < self._attached_at + RECOVERY_S
        restarted = f"{self.error} (the node has just been restarted)"
        return self.problem() or (restarted if self.error and is_recent else "")

    def is_loading(self, now: float) -> bool:
        """Returns whether a node is about to answer, because there was recent progress."""
        has_failed, since = self.state in (State.FAILED, State.REFUSED), self._progress_at
        return not has_failed and since is not None and now < since + PROGRESS_S

    def _event_of(self, outcome: ActionResult, now: float) -> Event:
        match outcome:
            case Ready():
                return self._on_ready(outcome, now)
            case Outdated():
                return self._on_outdated(outcome)
            case Failed() if self.state in WAITING and not self._would_fail_too(outcome):
                return Event.RETRY
            case Failed():
                kind = _ERRORS.get(outcome.error, NodeStopped)
                error = kind(f"{self.node} cannot run: {outcome.text}")
                return self._on_error(error, is_refusal=outcome.is_refused)
            case MetastoreError():
                return self._on_error(outcome, is_refusal=False)
            case Event.NO_NODE if self.state is State.ATTACHED:
                self.error, self._progress_at = None, now
            case Event.NO_NODE if self.state in WAITING and self.count_starts() >= KILLS_MAX:
                return self._on_error(self._killed(), is_refusal=False)
            case Event.PROGRESS:
                self._progress_at = now
                # This process may be new, and may be killed along with the node, like the others.
                if self.state is State.ASKING and self.count_starts() > KILLS_MAX:
                    self.warning = str(self._killed())
        return outcome

    def _killed(self) -> NodeStopped:
        return NodeStopped(
            f"{self.node} was killed repeatedly while loading its data, most likely because it ran "
            "out of memory; raise the memory limit of its container or service, or stop all "
            'applications and convert the store with engine="rocksdb"; see node.log'
        )

    def _on_ready(self, ready: Ready, now: float) -> Event:
        host = ready.missing_host
        if host and self.start.version and not self.start.host and self.has_host(host):
            # The node's host name refers to this machine or container, so move the node here.
            self.start = replace(self.start, host=host)
            return Event.RETRY
        if self.may_replace and (newer := self.judge(self.node, ready.release)):
            self.warning = str(newer)
        self.start = replace(self.start, known=ready.settings)
        self._attached_at, self.is_refused = now, False
        # The end of a loading is its last progress, because the clients still have to reconnect.
        self._progress_at = None if self._progress_at is None else now
        return Event.DONE

    def _on_outdated(self, outdated: Outdated) -> Event:
        # The successor would find out only after the running node has stopped.
        if (newer := self.judge(self.node, outdated.release)) and newer.severity is WARNING:
            self.error = NodeStopped(
                f"{newer.text}. It is therefore not restarted with other settings; change them "
                "with the newer version, or stop the node first (`metastore --dir FOLDER stop`)"
            )
            return Event.FAILURE
        return Event.OUTDATED

    def _on_error(self, error: MetastoreError, *, is_refusal: bool) -> Event:
        if self.replaces and not (self.replaces.has_other_settings or is_refusal):
            self.warning = (
                f"keeping the running node, because this process cannot replace it: {error}"
            )
            self.start = replace(self.start, version="", host="")
            return Event.RETRY
        self.error = error
        self.is_refused |= is_refusal
        return Event.REFUSAL if is_refusal else Event.FAILURE

    def _would_fail_too(self, failure: Failed) -> bool:
        """Returns False if another user started the failed node, with other settings or with an
        older version, which may be unable to read the data."""
        if (other := failure.start) is None:
            return True
        is_older = version_key(other.version) < version_key(self.version)
        has_settings = (other.settings, other.known) == (self.start.settings, self.start.known)
        return has_settings and not is_older
