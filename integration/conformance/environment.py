"""The environment in which one interaction file runs: nodes, messages in flight, and the output so
far.

Contains the state and the storage steps of a node. The commands are in interaction.py. The appender
is the state machine. The data of its snapshot is the joined data of all applied entries.
"""

from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from integration.conformance.datadriven import Directive
from integration.conformance.sentences import Level, describe_event
from integration.conformance.text import MESSAGE_NAMES
from metastore.node.raft.config import RaftConfig
from metastore.node.raft.events import EventKind
from metastore.node.raft.messages import Message, StorageAppend, StorageApply
from metastore.node.raft.model import (
    APPEND_THREAD,
    APPLY_THREAD,
    ConfigurationChange,
    Entry,
    EntryType,
    HardState,
    Snapshot,
)
from metastore.node.raft.node import RaftCore
from metastore.node.raft.storage import MemoryStorage


class Output:
    """The output of the current directive. Log lines and other text are stored in the order of the
    calls.
    """

    def __init__(self) -> None:
        self.level = Level.DEBUG
        self._parts: list[str] = []

    def write(self, text: str) -> None:
        if self.level is not Level.NONE:
            self._parts.append(text)

    def log(self, level: Level, text: str) -> None:
        if self.level <= level:
            self._parts.append(f"{level.name} {text}\n")

    def take(self) -> str:
        text = "".join(self._parts)
        self._parts = []
        return text

    @contextmanager
    def indented(self) -> Iterator[None]:
        outer, self._parts = self._parts, []
        try:
            yield
        finally:
            text = self.take().removesuffix("\n")
            self._parts = outer
            if text:
                self._parts.extend(f"  {line}\n" for line in text.split("\n"))


class HarnessStorage(MemoryStorage):
    """Returns a snapshot of the applied state, not the snapshot from which the node started."""

    def __init__(self) -> None:
        super().__init__()
        self.history: list[Snapshot] = []

    def snapshot(self) -> Snapshot:
        return self.history[-1]


class Node:
    """One core with its storage, its appender, and the pending work of its two storage threads."""

    def __init__(self, config: RaftConfig, storage: HarnessStorage) -> None:
        self.id = config.id
        self.asynchronous = config.async_storage_writes
        self.storage = storage
        self.append_work: deque[StorageAppend] = deque()
        self.apply_work: deque[StorageApply] = deque()
        self.core = RaftCore(config)

    def persist(
        self, state: HardState | None, entries: Sequence[Entry], snapshot: Snapshot | None
    ) -> None:
        if state is not None and not state.is_empty:
            self.storage.set_hard_state(state)
        if snapshot is not None and snapshot.index:
            self.storage.apply_snapshot(snapshot)
        elif entries:
            self.storage.append(entries)

    def apply(self, entries: Sequence[Entry]) -> None:
        for entry in entries:
            last = self.storage.history[-1]
            configuration = last.configuration
            data = entry.data
            if entry.type is not EntryType.NORMAL:
                change = ConfigurationChange.decode(entry.data)
                data = change.context
                configuration = self.core.apply_change(change)
            self.storage.history.append(
                Snapshot(entry.index, entry.term, configuration, last.data + data)
            )


class Environment:
    """The state that is kept between the directives of a file."""

    def __init__(self) -> None:
        self.output = Output()
        self.nodes: list[Node] = []
        self.messages: deque[Message] = deque()

    def trace(self, node_id: int, kind: EventKind, fields: dict[str, Any]) -> None:
        # The reasons for dropped messages help engineers, but the expected output does not contain
        # them.
        if kind is not EventKind.DROPPED:
            self.output.log(*describe_event(node_id, kind, fields))

    def take_messages(self, to: int, name: str | None, keep_local: bool) -> list[Message]:
        """Removes and returns the messages in flight to a node, in order. With `name`, only
        messages of this type are affected.
        """
        taken: list[Message] = []
        kept: deque[Message] = deque()
        for message in self.messages:
            wanted = message.to == to and name in (None, MESSAGE_NAMES[message.name])
            if wanted and not (keep_local and _is_local(message)):
                taken.append(message)
            else:
                kept.append(message)
        self.messages = kept
        return taken


def _is_local(message: Message) -> bool:
    threads = (APPEND_THREAD, APPLY_THREAD)
    return message.sender == message.to or message.sender in threads or message.to in threads


class CommandFailed(Exception):
    """A command cannot be carried out. The message becomes part of the directive's output."""


def find_node(env: Environment, directive: Directive, node_id: int) -> Node:
    if not 1 <= node_id <= len(env.nodes):
        raise directive.malformed(f"there is no node {node_id}")
    return env.nodes[node_id - 1]


def find_nodes(env: Environment, directive: Directive) -> list[Node]:
    return [find_node(env, directive, node_id) for node_id in directive.positional_numbers()]


def first_node(env: Environment, directive: Directive) -> Node:
    words = directive.positional()
    if not words or not words[0].isdigit():
        raise directive.malformed("needs a node id first")
    return find_node(env, directive, int(words[0]))


def second_word(directive: Directive) -> str:
    words = directive.positional()
    if len(words) < 2:
        raise directive.malformed("needs a second argument")
    return words[1]


def second_number(directive: Directive) -> int:
    word = second_word(directive)
    if not word.isdigit():
        raise directive.malformed(f"{word!r} is not a number")
    return int(word)


def level_named(name: str) -> Level:
    level = Level.__members__.get(name.upper())
    if level is None:
        raise CommandFailed(f"log levels must be either of [{' '.join(Level.__members__)}]")
    return level
