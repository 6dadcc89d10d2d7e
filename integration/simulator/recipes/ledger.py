"""Records what the recipes have returned to all programs of a run, and checks their promises."""

from collections import Counter, defaultdict
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import Literal, NamedTuple

from integration.simulator.simulation import Violation

CANCELLED_TOKEN = 10**20 - 1  # above every revision
CLOCK_RESOLUTION_S = 0.001  # the leader writes whole milliseconds into its entries


@dataclass(order=True, slots=True)
class Attempt:
    """One `take` of a message. `ending` is the method that the worker has called, or ""."""

    fencing_token: int
    number: int
    ending: str = ""
    is_confirmed: bool = False
    message_id: int = 0
    group: str | None = None


class Sending(NamedTuple):
    """An acknowledged put with a unique name. A duplicate has the ID of the earlier message."""

    message_id: int
    text: str
    name: str
    window_s: float
    delay_s: float
    is_duplicate: bool
    revision: int
    sent_at: float
    answered_at: float


class Commands:
    """A state machine whose state is the list of its commands."""

    def __init__(self) -> None:
        self.applied: list[int] = []

    def apply(self, command: int) -> int:
        self.applied.append(command)
        return len(self.applied)

    def snapshot(self) -> list[int]:
        return self.applied

    def restore(self, state: list[int]) -> None:
        self.applied = state


class Ledger:
    """The methods raise Violation. With `trusts_clocks`, no lease ends early."""

    def __init__(self, *, trusts_clocks: bool) -> None:
        self.added_messages: set[str] = set()  # acknowledged
        self.attempts: defaultdict[str, list[Attempt]] = defaultdict(list)
        self.sendings: list[Sending] = []
        self.cancellations: dict[str, Literal["unknown", "in time", "too late"]] = {}
        self.pauses: list[range] = []  # revisions at which the queue is known to have been paused
        self.adds_count = 0  # of the counter, with any outcome
        self.numbers: set[int] = set()
        self.places: dict[int, int] = {}  # of the acknowledged commands, from 1
        self._trusts_clocks = trusts_clocks
        self._holders: defaultdict[str, list[tuple[int, Callable[[], bool]]]] = defaultdict(list)
        self._commands: list[int] = []  # the longest state of any replica
        self._permits: list[tuple[float, float]] = []

    def on_held(self, name: str, token: int, is_held: Callable[[], bool], limit: int = 1) -> None:
        """Records a new holder of a lock, a leadership or a message."""
        if not self._trusts_clocks:
            return
        holders = self._holders[name]
        if limit == 1 and holders and token <= holders[-1][0]:
            raise Violation(f"{name} has the fencing token {token} after {holders[-1][0]}")
        holders[:] = [*(holder for holder in holders if holder[1]()), (token, is_held)]
        if len(holders) > limit:
            raise Violation(f"{name} has the holders {[token for token, _ in holders]} at once")

    def on_permit(self, earliest: float, latest: float, interval_s: float) -> None:
        """Records a permit that the leader has granted between these times. The wall clocks of
        simulated nodes are correct, so the rule holds even without `trusts_clocks`."""
        for other_earliest, other_latest in self._permits:
            gap_s_max = max(latest - other_earliest, other_latest - earliest)
            if gap_s_max < interval_s - CLOCK_RESOLUTION_S:
                raise Violation(f"two permits are at most {gap_s_max:.3f} s apart")
        self._permits.append((earliest, latest))

    def on_cancel(self, message: str, is_cancelled: bool) -> None:
        """A cancellation that succeeds holds its message forever, so no worker may hold it too."""
        self.cancellations[message] = "in time" if is_cancelled else "too late"
        if is_cancelled:
            self.on_held(f"the message {message}", CANCELLED_TOKEN, lambda: True)

    def on_number(self, number: int, highest_before: int) -> None:
        if number in self.numbers or not highest_before < number <= self.adds_count:
            text = f"{self.adds_count} calls have begun, and {sorted(self.numbers)} were returned"
            raise Violation(f"the counter has returned {number}; {text}")
        self.numbers.add(number)

    def on_state(self, applied: list[int], acknowledged: dict[int, int]) -> None:
        """Checks the state of a replica, which must contain these commands at their places."""
        if len(set(applied)) < len(applied):
            raise Violation(f"a replica has applied a command twice: {applied}")
        shorter, self._commands = sorted((list(applied), self._commands), key=len)
        if self._commands[: len(shorter)] != shorter:
            raise Violation(f"replicas differ: {shorter} and {self._commands}")
        for command, place in acknowledged.items():
            if applied[place - 1 : place] != [command]:
                raise Violation(f"the command {command} is not at place {place} of {applied}")

    def check_messages(self, stored: Sequence[str], attempts_max: int) -> None:
        """`stored` are the messages that are queued or dead at the end."""
        copies = Counter(stored)
        for message in sorted({*self.added_messages, *self.attempts, *stored}):
            attempts = sorted(self.attempts[message])
            done = [attempt for attempt in attempts if attempt.ending == "done"]
            cancellation = self.cancellations.get(message)
            mistakes = {
                "is lost": not (copies[message] or done or cancellation in ("unknown", "in time")),
                "has outlived its cancellation": cancellation == "in time"
                and (copies[message] or any(one.is_confirmed for one in done)),
                "was taken during a pause": any(
                    attempt.fencing_token in pause for attempt in attempts for pause in self.pauses
                ),
                "is stored twice": copies[message] > 1,
                "has returned after `done`": any(
                    one.is_confirmed and (copies[message] or one is not attempts[-1])
                    for one in done
                ),
                "has a wrong number of attempts": any(
                    not 1 <= one.number <= attempts_max for one in attempts
                )
                or any(
                    b.number < a.number + (a.ending != "release") for a, b in pairwise(attempts)
                ),
            }
            for mistake, is_made in mistakes.items():
                if is_made:
                    raise Violation(f"the message {message} {mistake}: {attempts}")
