"""Exchanges and their bindings, which are stored so that a sender need not know the queues.

Queues that exist only for one listener, such as the queues for control commands, replies and
events, are not stored. The sender writes and deletes one key for all listeners, and each of them
reads the message from a watch. A listener that has exited therefore leaves nothing behind.

    _celery/exchanges/<exchange>/bindings/<queue>/<pattern>    a binding of a queue
    _celery/exchanges/<exchange>/#...                          the registry of the listeners
    _celery/broadcasts/<exchange>/.<routing key>               a message for listeners
    _celery/broadcasts/<exchange>/.<routing key>/<id>/<count>  each part of a large one
"""

import functools
import json
import threading
import time
import uuid
from collections.abc import Callable
from typing import NamedTuple
from urllib.parse import quote, unquote

import msgspec

from metastore.client import ops
from metastore.client.arguments import to_queue_prefix
from metastore.client.client import Client
from metastore.client.connections.watch_state import Reconnected
from metastore.client.errors import ClientClosed, Compacted, InvalidRequest, OperationalError
from metastore.client.recipes.registry import Registration
from metastore.client.requests.admission import exempt
from metastore.client.results import KeyValue, raise_if_refused
from metastore.client.watch import Feed, Watch
from metastore.integrations.celery import expiring
from metastore.integrations.celery.outages import LOG
from metastore.integrations.celery.stores import KEYS
from metastore.integrations.waiting import RETRY_S

# Large broadcasts, such as the list of revoked tasks, are split into parts of this size.
PART_BYTES = 512 << 10
MATCH_ALL = "~#"  # the pattern of a binding to a fanout exchange


class Binding(NamedTuple):
    queue: str | None  # the queue's name; None for a listener, whose messages are not queued
    pattern: str
    expires: bool = False  # whether the queue has `x-expires`


def pattern_of(exchange_type: str, routing_key: str) -> str:
    """Returns "~" and a routing key with the wildcards of AMQP, or "=" and an exact routing key.
    A stored regular expression could be forged to keep every sender busy forever."""
    if exchange_type == "fanout":
        return MATCH_ALL
    return ("~" if exchange_type == "topic" else "=") + routing_key


def _matches(pattern: str, routing_key: str) -> bool:
    if not pattern.startswith("~"):
        return pattern == pattern_of("direct", routing_key)
    words = routing_key.split(".")
    # The pattern so far matches `words[:n]` for each n in this set.
    counts = {0}
    for part in pattern[1:].split("."):
        if part == "#":
            counts = set(range(min(counts), len(words) + 1))
        else:
            counts = {at + 1 for at in counts if at < len(words) and part in ("*", words[at])}
        if not counts:
            return False
    return len(words) in counts


def _binding_or_none(item: KeyValue) -> Binding | None:
    try:
        binding = msgspec.json.decode(item.value, type=Binding)
        if binding.queue is not None:
            to_queue_prefix(binding.queue)
    except msgspec.DecodeError, ValueError, InvalidRequest:
        _warn_of_binding(item.key[:200])
        return None
    return binding


@functools.lru_cache(maxsize=1000)  # warn once per binding, not for every message
def _warn_of_binding(key: bytes) -> None:
    LOG.warning("ignoring a malformed binding, which should be deleted: key=%r", key)


class Exchange:
    """The keys of one exchange."""

    def __init__(self, store: Client, name: str) -> None:
        self.store = store
        self.name = f"{KEYS}exchanges/{quote(name, safe='')}"
        self.broadcasts = f"{KEYS}broadcasts/{quote(name, safe='')}/"

    def bind(self, queue: str, pattern: str, *, expires: bool = False) -> None:
        key, value = self._key(queue, pattern), json.dumps(Binding(queue, pattern, expires))
        if (found := self.store.get(key)) is None or found.value != value.encode():
            # A worker must start in a full store.
            self.store.txn([], [exempt(ops.put(key, value))])

    def unbind(self, queue: str, pattern: str) -> None:
        self.store.delete(self._key(queue, pattern))

    def route(self, routing_key: str) -> tuple[list[str], bool]:
        """Returns the queues that get a message, and whether listeners get it."""
        items = self.store.range(f"{self.name}/", prefix=True)
        bindings = list(filter(None, map(_binding_or_none, items)))
        queues = {one.queue for one in bindings if _matches(one.pattern, routing_key)}
        queues.difference_update(self._delete_expired(bindings, items.revision))
        return sorted(filter(None, queues)), None in queues

    def _delete_expired(self, bindings: list[Binding], revision: int) -> list[str]:
        """Deletes the expired queues with their bindings, and returns their names."""
        # An expired queue can leave bindings behind, and then be declared again without an expiry.
        permanent = {one.queue for one in bindings if not one.expires}
        queues = sorted({one.queue for one in bindings if one.queue} - permanent)
        return [
            queue
            for queue in expiring.unused(self.store, queues)
            if expiring.delete_if_expired(self.store, queue, self._key(queue, ""), revision)
        ]

    def broadcast(self, routing_key: str, message: bytes) -> None:
        key = f"{self.broadcasts}.{quote(routing_key, safe='')}"
        starts = range(0, len(message), PART_BYTES)
        if len(starts) > 1:
            key += f"/{uuid.uuid4().hex}/{len(starts)}"
        for start in starts:
            # Workers must obey commands in a full store, and the key takes no space afterwards.
            put = exempt(ops.put(key, message[start : start + PART_BYTES]))
            raise_if_refused(self.store.batch([put, ops.delete(key)], return_errors=True)[0])

    def _key(self, queue: str, pattern: str) -> str:
        return f"{self.name}/bindings/{quote(queue, safe='')}/{pattern}"


class Listener:
    """Receives the messages of an exchange from its first binding on, also across a failover."""

    def __init__(self, exchange: Exchange, ttl_s: int) -> None:
        self._exchange, self._ttl_s = exchange, ttl_s
        self._registrations: dict[str, Registration] = {}
        self._revision = exchange.store.range(exchange.broadcasts).revision
        self._parts: dict[bytes, list[bytes]] = {}
        self._lock = threading.Lock()
        self._watch: Watch | None = None
        self._thread: threading.Thread | None = None

    def bind(self, pattern: str) -> None:
        if pattern not in self._registrations:
            registry = self._exchange.store.registry(self._exchange.name)
            binding = json.dumps([None, pattern])
            self._registrations[pattern] = registry.register(
                uuid.uuid4().hex, binding, ttl_s=self._ttl_s
            )

    def unbind(self, pattern: str) -> None:
        if registration := self._registrations.pop(pattern, None):
            registration.close()

    def start(self, on_message: Callable[[bytes], object]) -> None:
        """Calls `on_message` in a thread, from the first message that it has not got yet."""
        if self._thread is None:
            self._thread = threading.Thread(
                target=self._run, args=[on_message], name="metastore-celery-listener", daemon=True
            )
            self._thread.start()

    def close(self) -> None:
        with self._lock:
            self._thread = None
            if self._watch is not None:
                self._watch.close()
        for pattern in list(self._registrations):
            self.unbind(pattern)

    def _run(self, on_message: Callable[[bytes], object]) -> None:
        while self._thread is not None:
            try:
                self._listen(on_message)
            except Reconnected as error:
                self._revision = error.revision
            except Compacted as error:
                LOG.warning("listener missed messages: key=%r", self._exchange.name)
                self._revision = error.revision
            except OperationalError as error:
                LOG.warning("cannot listen, retrying: key=%r error=%s", self._exchange.name, error)
                time.sleep(RETRY_S)
            except ClientClosed:
                return
            except Exception:  # keep the thread alive, or the worker would miss control commands
                LOG.exception("listener failed, retrying: key=%r", self._exchange.name)
                time.sleep(RETRY_S)

    def _listen(self, on_message: Callable[[bytes], object]) -> None:
        store = self._exchange.store
        prefix = self._exchange.broadcasts
        # The store's revision is lower only if it has returned with an earlier state.
        self._revision = min(self._revision, store.range(prefix).revision)
        first = self._revision + 1
        with store.watch(prefix, prefix=True, start_revision=first, exclude="delete") as watch:
            Feed(watch).end_on_reconnect()
            with self._lock:
                if self._thread is None:
                    return
                self._watch = watch
            for event in watch:
                self._revision = event.item.mod_revision
                key = event.item.key
                rest = key[len(prefix) + 1 :].decode(errors="replace")
                routing_key, *of_part = map(unquote, rest.split("/"))
                if any(_matches(pattern, routing_key) for pattern in list(self._registrations)):
                    self._parts.setdefault(key, []).append(event.item.value)
                    if not of_part or str(len(self._parts[key])) == of_part[-1]:
                        on_message(b"".join(self._parts.pop(key)))
