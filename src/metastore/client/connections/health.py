"""Detects a node that has stopped responding, from the times of a connection's messages.

A silent node may be stopped, or busy with one long request (Hash). To tell the two apart, the
client pings it with a HELLO, which a working node answers at once. Times are in seconds of `now()`.
"""

from enum import Enum, auto

# Seconds without a message while replies are due. Then the client sends a HELLO.
SILENCE_S_MAX = 1.0
SLOW_S = 0.5  # if the leader is silent for this long, the client asks the other nodes who leads
PING_TIMEOUT_S = 0.5  # timeout for the HELLO to a silent node; a healthy node replies at once


class Health(Enum):
    OK = auto()
    SLOW = auto()  # a reply is so late that another node may lead soon; a ping may be pending
    NEEDS_PING = auto()  # a reply is overdue, and no HELLO is pending
    UNRESPONSIVE = auto()  # a reply is overdue, and the node has ignored a HELLO as well


class FailureDetector:
    """The health of one connection. Any message from the node makes it OK again."""

    __slots__ = ("_hello_at", "_unanswered_since", "heard_at")

    def __init__(self, now: float) -> None:
        self.heard_at = now
        # The next two times count only while they are later than `heard_at`.
        self._unanswered_since = 0.0  # when the first frame that needs a reply was sent
        self._hello_at = 0.0  # when the first HELLO was queued

    @property
    def is_hello_pending(self) -> bool:
        """Whether a HELLO was queued and no message has arrived since."""
        return self._hello_at > self.heard_at

    def on_hello_queued(self, now: float) -> None:
        """Starts the ping's timeout before the HELLO is sent, because the channel to a stopped node
        can be full."""
        if not self.is_hello_pending:
            self._hello_at = now

    def on_reply_expected(self, now: float) -> None:
        if self._unanswered_since <= self.heard_at:
            self._unanswered_since = now

    def on_message(self, now: float) -> None:
        self.heard_at = now

    def health(self, now: float, has_requests: bool) -> Health:
        """Returns the node's health. `has_requests` says whether requests are in flight."""
        if self._unanswered_since > self.heard_at:
            silent_s = now - self._unanswered_since  # also after the requests have timed out
        elif has_requests:
            silent_s = now - self.heard_at
        else:
            return Health.OK
        if silent_s > SILENCE_S_MAX:
            if not self.is_hello_pending:
                return Health.NEEDS_PING
            if now - self._hello_at > PING_TIMEOUT_S:
                return Health.UNRESPONSIVE
        return Health.SLOW if silent_s > SLOW_S else Health.OK
