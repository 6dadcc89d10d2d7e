"""The rules of messages with properties as plain Python, for test_property_model.py."""

from collections import defaultdict
from dataclasses import dataclass

from metastore.transport.protocol.operations import Ending


@dataclass(eq=False)
class Message:
    id: bytes
    body: bytes | None  # None after a late success, or if it was cancelled or replaced while taken
    priority: int
    due_ms: int  # 0 if it waits for no delay and no retry
    group: bytes
    name: bytes
    limit: int = 0
    expires_ms: int = 0
    content: bytes | None = None  # None if it has no properties
    has_tag: bool = False
    state: str = "waiting"  # or "taken", "dead" or "gone"
    has_slot: bool = False
    claims: int = 0  # since its last result
    attempts: int = 0  # in its attempt record
    has_record: bool = False
    has_lost_claim: bool = False
    is_bypassed: bool = False
    is_marked: bool = False

    @property
    def is_live(self) -> bool:
        return self.state in ("waiting", "taken")


class Model:
    def __init__(self) -> None:
        self.now_ms = 1_800_000_000_000
        self.has_properties = False
        self.messages: dict[bytes, Message] = {}  # without those that are gone
        # The messages that have joined each group, in order. Those with a slot come first.
        self.lines: dict[bytes, list[Message]] = defaultdict(list)
        self.names: dict[bytes, tuple[Message, int]] = {}  # the last message, and its window's end

    def having(self, *states: str) -> list[Message]:
        return [one for one in self.messages.values() if one.state in states]

    def is_expired(self, message: Message) -> bool:
        return 0 < message.expires_ms <= self.now_ms

    def is_dropped(self, message: Message) -> bool:
        """Whether a claim deletes it as expired."""
        return self.is_expired(message) and not (message.claims or message.attempts)

    def is_in_line(self, message: Message) -> bool:
        return message in self.lines[message.group]

    def is_blocked(self, message: Message) -> bool:
        return self.is_in_line(message) and not message.has_slot

    def is_backing_off(self, message: Message) -> bool:
        return message.is_live and message.limit > 0 and not self.is_in_line(message)

    def is_due(self, message: Message) -> bool:
        return message.state == "waiting" and message.due_ms <= self.now_ms

    # Groups

    def join(self, message: Message) -> None:
        if message.group and not (message.limit and message.due_ms):
            self.lines[message.group].append(message)
            self._fill(message.group)

    def leave(self, message: Message) -> None:
        if self.is_in_line(message):
            self.lines[message.group].remove(message)
            message.has_slot = False
            self._fill(message.group)

    def _fill(self, group: bytes) -> None:
        for in_use, message in enumerate(self.lines[group]):
            if not message.has_slot and in_use >= max(1, message.limit):
                return
            message.has_slot = True

    # Names

    def last_with(self, name: bytes) -> Message | None:
        last, _ = self.names.get(name, (None, 0))
        return last if last and last.is_live and last.name else None

    def all_with(self, name: bytes) -> list[Message]:
        """Before the store has properties, only the last message keeps its name."""
        last = self.last_with(name)
        named = (one for one in self.messages.values() if one.name == name)
        return [one for one in named if one is last or one.is_bypassed]

    def duplicate_of(self, name: bytes, expires_ms: int) -> Message | None:
        """Returns the message that stands for a new one, and extends its expiry."""
        earlier, window_end_ms = self.names.get(name, (None, 0))
        last = self.last_with(name)
        is_usable = last and last.body is not None and not last.has_lost_claim
        if not (is_usable and last.state == "waiting" and not self.is_expired(last)):
            return earlier if self.now_ms < window_end_ms else None
        if last.expires_ms:
            last.expires_ms = expires_ms and max(expires_ms, last.expires_ms)
        return last

    def add(self, message: Message, window_ms: int, *, replaces: bool) -> Message | None:
        """Returns the message whose place the new one inherits."""
        old = self.last_with(message.name)
        inherits = replaces and old is not None and self._can_inherit(message, old)
        if inherits and message.group:
            line = self.lines[message.group]
            line[line.index(old)], message.has_slot = message, old.has_slot
        for earlier in self.all_with(message.name) if replaces else ():
            if earlier.state == "taken":
                earlier.body = None
            else:
                self.end(earlier)
        if old and old.is_live and self.has_properties:
            old.is_bypassed = True
        if message.name:
            self.names[message.name] = message, window_ms and self.now_ms + window_ms
        self.messages[message.id] = message
        if not inherits:
            self.join(message)
        return old if inherits else None

    def _can_inherit(self, new: Message, old: Message) -> bool:
        is_alike = (new.group, new.priority, new.limit) == (old.group, old.priority, old.limit)
        return is_alike and not new.due_ms and self.is_due(old) and not self.is_backing_off(old)

    # Claims and endings

    def take(self, message: Message) -> None:
        if message.claims and message.name:
            message.is_bypassed = self.has_properties
            message.name = message.name if self.has_properties else b""
        message.state, message.due_ms = "taken", 0
        message.claims += 1

    def lose_claim(self, message: Message) -> None:
        message.state, message.has_lost_claim, message.is_marked = "waiting", True, False

    def settle(self, message: Message, ending: Ending, delay_ms: int, attempts: int) -> Ending:
        """Returns the ending that takes effect. `attempts` are those of the worker's record."""
        if message.body is None:
            ending = Ending.DONE
        elif ending == Ending.RETRY and self.is_expired(message):
            ending = Ending.DEAD if attempts else Ending.DONE
        message.state = "waiting"
        if ending == Ending.RELEASE:
            message.claims -= 1
        elif ending == Ending.RETRY:
            message.claims, message.attempts, message.has_record = 0, attempts, True
            if delay_ms:
                message.due_ms = self.now_ms + delay_ms
                message.due_ms = min(message.due_ms, message.expires_ms or message.due_ms)
                if message.limit:
                    self.leave(message)
        else:
            self.end(message, "dead" if ending == Ending.DEAD else "gone")
        return ending

    def cancel(self, message: Message, *, running: bool = False) -> bool:
        has_body = message.body is not None
        if not message.is_live or not (has_body or message.has_tag):
            return False
        if message.state == "waiting":
            self.end(message)
            return has_body
        if not running or message.is_marked:
            return False
        message.body, message.is_marked = None, True
        return True

    def end(self, message: Message, state: str = "gone") -> None:
        self.leave(message)
        message.state, message.name, message.expires_ms, message.due_ms = state, b"", 0, 0
        message.is_bypassed = message.is_marked = False
        message.has_tag = bool(message.group) or message.content is not None
        if state == "gone":
            del self.messages[message.id]

    def requeue(self, message: Message) -> None:
        message.state, message.has_record = "waiting", False
        message.claims = message.attempts = 0
        self.join(message)
