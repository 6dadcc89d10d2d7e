"""The rules of groups and unique names as plain Python, without keys, for test_group_model.py."""

from collections import defaultdict
from dataclasses import dataclass

WAITING = ("ready", "blocked", "delayed")


@dataclass(eq=False)
class Message:
    id: str
    group: bytes | None
    priority: int
    state: str  # a MessageState, "gone", or "purged" for a first message after plain deletes
    joined_ms: int
    due_ms: int = 0
    has_failed: bool = False
    has_body: bool = True  # False after a late success
    blocks_name: bool = True  # False once a claim was lost, and after the message's death
    keeps_name: bool = False  # a put has found it "purged", and has deleted only its tag
    has_name_tag: bool = False  # without a group, its death deletes the tag
    window_ms: int = 0
    sent_ms: int = 0
    sent_elapsed_ms: int = 0


class Model:
    def __init__(self) -> None:
        self.now_ms = 1_800_000_000_000  # the leader's clock, which can go back
        self.elapsed_ms = 0  # the sum of its steps forward
        self.messages: dict[str, Message] = {}
        self.groups: dict[bytes, list[Message]] = defaultdict(list)
        self.names: dict[bytes, Message] = {}

    def having(self, *states: str) -> list[Message]:
        return [one for one in self.messages.values() if one.state in states]

    def tick(self, step_ms: int) -> None:
        self.now_ms += step_ms
        self.elapsed_ms += max(0, step_ms)

    def allowed_duplicates(self, name: bytes | None) -> set[str | None]:
        """Returns the IDs that a put may return as the earlier one; None stands for a new message.
        There are two only if the clock went back, so that the age of a window is unknown."""
        if name is None or (last := self.names.get(name)) is None:
            return {None}
        is_waiting = last.state in WAITING and last.blocks_name and last.has_body
        if is_waiting or self.elapsed_ms < last.sent_elapsed_ms + last.window_ms:
            return {last.id}
        is_uncertain = last.window_ms and self.now_ms < last.sent_ms + last.window_ms
        return {last.id, None} if is_uncertain else {None}

    def add(self, message: Message, name: bytes | None) -> None:
        message.sent_ms, message.sent_elapsed_ms = self.now_ms, self.elapsed_ms
        self.messages[message.id] = message
        if name is not None:
            self.names[name], message.has_name_tag = message, True
        self._join(message)

    def end(self, message: Message, state: str = "gone") -> None:
        message.state, message.blocks_name, message.has_name_tag = state, False, False
        if message.group is not None:
            group = self.groups[message.group]
            group.remove(message)
            if group and group[0].state == "blocked":
                group[0].state = "ready"

    def cancel(self, message: Message) -> bool:
        is_cancelled = message.state in WAITING and message.has_body
        if message.state in (*WAITING, "purged"):
            self.end(message)
        return is_cancelled

    def requeue(self, message: Message) -> None:
        message.state, message.has_failed, message.joined_ms = "ready", False, self.now_ms
        self._join(message)

    def begin_claim(self) -> None:
        for message in self.having("delayed"):
            if message.due_ms <= self.now_ms:
                message.state = "ready"

    def drop_bodiless(self) -> None:
        """Does what claims do until they find nothing more."""
        while bodiless := [one for one in self.having("ready") if not one.has_body]:
            self.end(bodiless[0])

    def shown_state(self, message: Message) -> str | None:
        if message.state == "taken" and (message.group is not None or message.has_name_tag):
            return "taken"  # without a body, it looks like a replaced message that still runs
        if not message.has_body or message.state in ("gone", "purged"):
            return None
        is_due = message.state == "delayed" and message.due_ms <= self.now_ms
        return "ready" if is_due else message.state

    def blocked_behind(self, message: Message) -> int:
        group = self.groups[message.group] if message.group is not None else []
        return len(group) - 1 if group and group[0] is message else 0

    def _join(self, message: Message) -> None:
        if message.group is None:
            return
        group = self.groups[message.group]
        if group and group[0].state == "purged":
            group[0].keeps_name = True
            self.end(group[0])
        if group:
            message.state = "blocked"
        group.append(message)
