"""The state of each message that a prefetcher has taken. prefetcher.py has the lock.

A message usually passes through TAKEN, DELIVERED, DONE, DONE_SENT and SETTLED. If it must be
acknowledged before it runs, STARTING and START_SENT take the place of DONE.

The library's threads race with the prefetcher's thread, so a state ignores the events that its row
does not list. No transition leads back, and therefore only the first outcome of a message counts.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from enum import Enum, auto
from typing import Literal

from metastore.client.queues.claimed import ClaimedMessage
from metastore.client.queues.retries import MalformedMessage

# "reject", "requeue" and "release" all return a message to its queue. The first two count as
# an attempt, and only "reject" counts towards the delivery limit.
type Disposition = Literal["done", "reject", "requeue", "release"] | MalformedMessage
UNDELIVERED_MAX = 100  # limit on undelivered messages if no prefetch count is set


class State(Enum):
    TAKEN = auto()  # claimed from the store, but not yet delivered to the task library
    DELIVERED = auto()
    RETURNING = auto()  # the message was not completed, and its outcome has not been sent yet
    STARTING = auto()  # a thread is waiting to run the message, but the ack must be sent first
    START_SENT = auto()  # the ack was sent, and the thread is waiting for the store's reply
    DONE = auto()  # the message is finished, but the ack has not been sent yet
    DONE_SENT = auto()  # the ack was sent but not confirmed, so it is resent after an outage
    SETTLED = auto()  # nothing is left to send; the record stays only while the message runs


class Event(Enum):
    DELIVER = auto()
    ACK = auto()
    EARLY_ACK = auto()  # the task library acknowledges the message before running it
    RETURN = auto()
    SEND = auto()  # the message's outcome is about to be sent to the store
    START = auto()  # the waiting thread runs the message
    SKIP = auto()  # the waiting thread leaves the message to other workers
    CONFIRM = auto()  # the store confirmed the ack while the lease was still valid


_ENDINGS = {Event.ACK: State.DONE, Event.EARLY_ACK: State.STARTING, Event.RETURN: State.RETURNING}
TRANSITIONS: dict[State, dict[Event, State]] = {
    State.TAKEN: {Event.DELIVER: State.DELIVERED, **_ENDINGS},
    State.DELIVERED: _ENDINGS,
    State.RETURNING: {Event.SEND: State.SETTLED},
    State.STARTING: {Event.SEND: State.START_SENT, Event.SKIP: State.RETURNING},
    State.START_SENT: {Event.START: State.DONE_SENT, Event.SKIP: State.SETTLED},
    State.DONE: {Event.SEND: State.DONE_SENT},
    State.DONE_SENT: {Event.CONFIRM: State.SETTLED},
    State.SETTLED: {},
}
# The states that count towards the prefetch limit, with the older messages first.
HELD = (State.DELIVERED, State.TAKEN)
UNSENT = (State.RETURNING, State.STARTING, State.DONE)
SENT = (State.START_SENT, State.DONE_SENT)
AWAITED = (State.STARTING, State.START_SENT)


@dataclass(slots=True)
class Record:
    state: State = State.TAKEN
    outcome: Disposition = "release"  # how to return the message; used only in the RETURNING state
    # Whether a thread of this process runs the message or waits to do so. This is independent of
    # the state, because the library can settle a message before, during or after its run.
    is_running: bool = False
    # Whether `next_claim_count_resets` has already returned this message; see `Prefetcher.stop`.
    is_claim_count_reset: bool = False


class PrefetchMachine:
    def __init__(self) -> None:
        self._records: dict[ClaimedMessage, Record] = {}
        # An index, so that a request costs no more if the worker holds thousands of messages.
        self._by_state = {state: dict[ClaimedMessage, Record]() for state in State}

    def having(self, *states: State) -> dict[ClaimedMessage, Record]:
        return {
            message: record for state in states for message, record in self._by_state[state].items()
        }

    def active(self) -> list[ClaimedMessage]:
        """Returns the messages that a crash of this process would interrupt."""
        return [
            message
            for message, record in self._records.items()
            if record.is_running or record.state in HELD
        ]

    def free_slots(self, prefetch_count: int) -> int:
        if not prefetch_count:
            return 0 if self._by_state[State.TAKEN] else UNDELIVERED_MAX
        return max(0, prefetch_count - sum(len(self._by_state[state]) for state in HELD))

    def add(self, messages: Iterable[ClaimedMessage]) -> None:
        for message in messages:
            if message not in self._records:
                self._records[message] = self._by_state[State.TAKEN][message] = Record()

    def handle(self, event: Event, messages: Iterable[ClaimedMessage]) -> None:
        for message in messages:
            record = self._records.get(message)
            if record and (following := TRANSITIONS[record.state].get(event)):
                del self._by_state[record.state][message]
                record.state = following
                self._by_state[following][message] = record
                if event is Event.SKIP or not record.is_running:
                    self.end_run(message)

    def end(self, message: ClaimedMessage, outcome: Disposition) -> None:
        if (record := self._records.get(message)) and record.state in HELD:
            record.outcome = outcome
            self.handle(Event.ACK if outcome == "done" else Event.RETURN, [message])

    def begin_run(self, message: ClaimedMessage) -> Record | None:
        """Returns None if the message already has an outcome, and so must not run."""
        if (record := self._records.get(message)) and record.state in HELD:
            record.is_running = True
            record.is_claim_count_reset = False
            return record
        return None

    def end_run(self, message: ClaimedMessage) -> None:
        if record := self._records.get(message):
            record.is_running = False
            if record.state is State.SETTLED:
                del self._records[message], self._by_state[State.SETTLED][message]

    def next_claim_count_resets(self, count: int) -> list[tuple[ClaimedMessage, Record]]:
        """Returns at most `count` held messages whose claim counts need a reset, and marks them."""
        due = [
            (message, record)
            for message, record in self.having(*HELD).items()
            if not record.is_claim_count_reset
        ][:count]
        for _, record in due:
            record.is_claim_count_reset = True
        return due
