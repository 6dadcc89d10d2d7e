"""Claim, which takes messages, and the count of the messages that claims would find.

A message without a delay is READY. A delayed one is TIMED until a claim promotes it to DUE. Claims
take READY and DUE messages, by priority and then by waiting time. On its way, a claim deletes
expired messages that have used no attempt. It takes other expired ones, so that the worker, who
knows their attempts, makes them dead letters.

A claim that uses up the budget of its request returns what it has, and tells the worker to claim
again.
"""

from enum import Enum, auto
from typing import NamedTuple

from metastore.engines.alarms import Alarms
from metastore.engines.leases.table import Leases
from metastore.engines.meter import Meter
from metastore.engines.queues.arrivals import rejoin
from metastore.engines.queues.ending import end_message
from metastore.engines.queues.groups import Groups
from metastore.engines.queues.keys import QueueKeys, claims_and_note
from metastore.engines.queues.names import Names
from metastore.engines.queues.search import Cursors, FreeIndexKey, Search, count_claims
from metastore.engines.records import KEY, VALUE, Sliced
from metastore.engines.writing.validation import NO_SUCH_LEASE, queue_refusal
from metastore.engines.writing.writable_keys import WritableKeys
from metastore.transport.protocol import rules
from metastore.transport.protocol.group_keys import Blocked, Tag
from metastore.transport.protocol.operations import Alarm, Claim, Put
from metastore.transport.protocol.properties import Properties
from metastore.transport.protocol.queue_keys import (
    BODIES,
    DUE,
    PAUSED,
    READY,
    TAKEN,
    TIMED,
    IndexKey,
    due_key,
    index_range,
    is_unattempted,
    join_value,
)
from metastore.transport.protocol.results import ClaimOk, ExtendedClaimOk, GroupedClaimOk, Result

# A peek cannot pause, so its budget is small. It is enough to count QUEUE_LIMIT_MAX claims.
PEEK_WORK_MAX = 16 << 20

type _Messages = list[tuple[bytes, int, bytes, bytes]]  # see ClaimOk.messages


class Outlook(NamedTuple):
    """The messages that claims would find in a queue."""

    free_count: int = 0  # how many messages they could take now
    due_ms: int | None = None  # when the next delayed message could raise that number


NO_MESSAGES = Outlook()


class _Fate(Enum):
    """The effect of a claim on an index key. In all cases but the first, the key is deleted."""

    TAKEN = auto()
    ENDED = auto()  # the message has no body
    STRAY = auto()  # it is ordered but has no slot, as after a requeue with plain writes in a log
    # A claim *passes* the following messages: they do not count towards the number that it takes.
    # Otherwise, a worker that takes one message at a time would need a request for each of them.
    EXPIRED = auto()
    REJOINED = auto()  # it has a group limit, and has waited for a delay or a retry without a slot


class _Chosen(NamedTuple):
    """An index key that a claim has chosen, and the parts of its value."""

    fate: _Fate
    free: FreeIndexKey
    claims: int
    note: bytes
    tag: Tag | None
    body: bytes = b""
    properties: bytes = b""  # encoded


class _Allowance:
    """Limits the messages that one claim promotes, or that it takes."""

    def __init__(self, meter: Meter) -> None:
        self._meter = meter
        self._total_bytes = 0

    def try_add(self, size_bytes: int) -> bool:
        """Charges one more message to the request if it fits, and returns whether it did."""
        is_first = self._total_bytes == 0  # a large message must not block its queue
        self._total_bytes += size_bytes
        if self._total_bytes > rules.CLAIM_BYTES_MAX and not is_first:
            return False
        if not self._meter.try_reserve(size_bytes):
            return False
        self._meter.charge_budget(rules.MESSAGE_WORK)
        return True


class Claims:
    """Carries out the claims on the keys of one state."""

    def __init__(
        self, keys: WritableKeys, leases: Leases, alarms: Alarms, cursors: Cursors
    ) -> None:
        self._alarms = alarms
        self._keys = keys
        self._leases = leases
        self._cursors = cursors

    def claim(self, operation: Claim) -> Sliced[Result]:
        """Takes up to `count` messages, as far as the queue's concurrency limit allows."""
        keys, queue = self._keys, operation.queue
        if refusal := queue_refusal(queue):
            return refusal
        if operation.lease and not self._leases.exists(operation.lease):
            return NO_SUCH_LEASE
        is_full = Alarm.NOSPACE in self._alarms.active
        if self._is_paused(queue):
            return ClaimOk(keys.revision, keys.now_ms, None, [], is_full, free_slots=0)

        count, free_slots = operation.count, None
        if operation.limit is not None:
            # If this uses up the budget, the count is too low, but the searches then find nothing.
            free_slots = operation.limit - (yield from count_claims(keys, queue, operation.limit))
            count = min(count, free_slots)

        timed = Search(keys, self._cursors, queue, TIMED)
        yield from timed.begin(0)  # wants 0 keys, because delayed messages cannot be claimed
        if operation.count:
            yield from self._promote(queue, timed)
        if operation.limit is not None and timed.head and timed.head.due_ms <= keys.now_ms:
            # No worker claims while all slots are taken, so more messages can be due than one claim
            # promotes. The most urgent one may be among them. The worker claims again at once.
            count = 0

        due = Search(keys, self._cursors, queue, DUE)
        ready = Search(keys, self._cursors, queue, READY)
        queue_keys = QueueKeys(keys, queue)
        chosen = yield from _choose(queue_keys, count, due, ready)
        messages = yield from _take(queue_keys, chosen, operation.lease)
        ready.save()
        due.save()
        revision = keys.revision  # the fencing token
        # Only after the cursors are saved, because they would miss the new index keys.
        expired_count = (yield from _follow_up(queue_keys, chosen)) if keys.has_tags else 0

        if free_slots is not None:
            free_slots -= len(messages)
        # The end of a tagged message may have made another one ready.
        has_advanced = any(one.tag and one.fate is not _Fate.TAKEN for one in chosen)
        due_ms = keys.now_ms if has_advanced else _next_due_ms(timed, due, ready, keys.now_ms)
        fields = revision, keys.now_ms, due_ms, messages, is_full, free_slots
        taken = [one for one in chosen if one.fate is _Fate.TAKEN]
        groups = [one.tag.group if one.tag else b"" for one in taken]
        properties = [one.properties for one in taken]
        if expired_count or any(properties):
            return ExtendedClaimOk(*fields, groups, properties, expired_count)
        return GroupedClaimOk(*fields, groups) if any(groups) else ClaimOk(*fields)

    def _is_paused(self, queue: bytes) -> bool:
        """Skips the read if the budget is used up, because the claim then finds nothing anyway."""
        keys = self._keys
        return not keys.meter.is_exhausted and keys.metered.get(queue + PAUSED) is not None

    def _promote(self, queue: bytes, timed: Search) -> Sliced[None]:
        """Moves delayed messages whose time has come to the due ones, which are sorted by priority.

        Each message moves once, and the next claim continues where this one stops. The moves have
        a revision of their own, because the claim then changes some of the new index keys."""
        keys = self._keys
        if timed.head is None:
            return
        moves: list[tuple[FreeIndexKey, bytes]] = []
        allowance = _Allowance(keys.meter)
        while (free := timed.head) and free.due_ms <= keys.now_ms:
            if len(moves) == rules.PROMOTED_MAX:
                break
            value = join_value(*claims_and_note(free.record[VALUE]))
            if not allowance.try_add(_two_keys_bytes(queue) + len(value)):
                break
            moves.append((free, value))
            yield from timed.advance()
        revision = keys.revision + 1
        for free, value in moves:
            yield from keys.delete_at([free.record], revision)
            if free.message_id:
                index_key = due_key(free.message_id, free.due_ms, free.priority)
                keys.put_at(Put(queue + index_key, value, 0, 0), revision)

    def peek(self, queue: bytes, limit: int | None, now_ms: int, count_max: int) -> Sliced[Outlook]:
        """Counts up to `count_max` messages that claims could take at `now_ms`. Saves no cursor and
        changes nothing else, so one node can call it between two entries."""
        keys = self._keys
        if not keys.records.select(*index_range(queue), 1) or keys.records.get(queue + PAUSED):
            return NO_MESSAGES
        keys.meter.begin_request()
        keys.meter.work_left = PEEK_WORK_MAX
        if limit is not None:
            count_max = min(count_max, limit - (yield from count_claims(keys, queue, limit)))
        count = 0
        for kind in (READY, DUE, TIMED):
            if count == count_max:
                break
            search = Search(keys, self._cursors, queue, kind)
            yield from search.begin(count_max - count)
            while search.head and count < count_max:
                if kind == TIMED and search.head.due_ms > now_ms:
                    return Outlook(count, search.head.due_ms)
                count += 1
                yield from search.advance()
        # An unfinished search needs a claim, because only a claim moves the cursor forward.
        return Outlook(max(count, 1) if keys.meter.is_exhausted else count)


def _choose(queue: QueueKeys, count: int, due: Search, ready: Search) -> Sliced[list[_Chosen]]:
    """Returns the next index keys, by priority and then by waiting time."""
    yield from due.begin(count)
    yield from ready.begin(count)
    chosen: list[_Chosen] = []
    allowance, passed_count = _Allowance(queue.keys.meter), 0
    while len(chosen) - passed_count < count and passed_count < rules.PASSED_MAX:
        search = min(due, ready, key=_order_of_head)
        # An unfinished search could still find a message with a higher priority.
        if (free := search.head) is None or due.is_unfinished or ready.is_unfinished:
            break
        if (one := _examine(queue, free, allowance)) is None:
            break
        chosen.append(one)
        passed_count += one.fate is _Fate.EXPIRED or one.fate is _Fate.REJOINED
        yield from search.advance()
    return chosen


def _examine(queue: QueueKeys, free: FreeIndexKey, allowance: _Allowance) -> _Chosen | None:
    """Decides the fate of an index key. Returns None if it does not fit into this claim."""
    message_id, size_bytes = free.message_id, _two_keys_bytes(queue.prefix)
    claims, note = claims_and_note(free.record[VALUE])
    tag, encoded = queue.tag(message_id), b""
    if tag and (properties := queue.properties(message_id)):
        fate = None
        if _is_dropped(queue, properties, claims, note):
            fate = _Fate.EXPIRED
        elif properties.group_limit and tag.group and not Groups(queue).has_slot(tag):
            fate = _Fate.REJOINED
        if fate is not None:
            fits = allowance.try_add(size_bytes + len(note))
            return _Chosen(fate, free, claims, note, tag) if fits else None
        encoded = properties.encode()
    body = queue.get(BODIES + message_id) if message_id else None
    size_bytes += len(tag.group) + len(encoded) if tag else 0
    if not allowance.try_add(size_bytes + (len(note) + len(body[VALUE]) if body else 0)):
        return None
    if body is None:
        return _Chosen(_Fate.ENDED, free, claims, note, tag)
    if tag and tag.group and not Groups(queue).has_slot(tag):
        return _Chosen(_Fate.STRAY, free, claims, note, tag)
    return _Chosen(_Fate.TAKEN, free, claims, note, tag, body[VALUE], encoded)


def _is_dropped(queue: QueueKeys, properties: Properties, claims: int, note: bytes) -> bool:
    return properties.is_expired(queue.keys.now_ms) and is_unattempted(claims, note)


def _take(queue: QueueKeys, chosen: list[_Chosen], lease: int) -> Sliced[_Messages]:
    """Writes a claim for each message that is taken, and deletes the other index keys."""
    keys = queue.keys
    revision = keys.revision + 1
    now = b"%d" % keys.now_ms
    messages: _Messages = []
    for fate, free, claims, note, _, body, _ in chosen:
        if fate is not _Fate.TAKEN:
            delay = queue.delay_of(free.index_key, free.message_id)
            yield from keys.delete_at([delay, free.record] if delay else [free.record], revision)
            continue
        keys.put_at(Put(free.record[KEY], join_value(claims + 1, note), 0, 0), revision)
        keys.put_at(Put(queue.prefix + TAKEN + free.index_key, now, lease, 0), revision)
        messages.append((free.index_key, claims + 1, note, body))
    return messages


def _follow_up(queue: QueueKeys, chosen: list[_Chosen]) -> Sliced[int]:
    """Updates the groups and names of the chosen messages. Returns how many messages expired."""
    expired_count = sum(one.fate is _Fate.EXPIRED for one in chosen)
    for fate, free, claims, note, tag, _, _ in chosen:
        if fate is _Fate.ENDED:
            yield from end_message(queue, free.message_id, tag)
        elif tag is None:
            continue
        elif fate is _Fate.TAKEN:
            if tag.name and claims:
                # A worker has lost its claim. A retry would reset the count that shows this.
                yield from Names(queue).bypass(tag)
        elif fate is _Fate.EXPIRED:
            # Otherwise, each claim would drop only one message of an ordered group.
            while expired_count < rules.PASSED_MAX and (behind := _expired_behind(queue, tag)):
                yield from _drop(queue, behind)
                expired_count += 1
            yield from _drop(queue, tag)
        elif fate is _Fate.REJOINED:
            place = IndexKey(free.message_id, free.due_ms, free.priority)
            yield from rejoin(queue, tag, Blocked(place, free.index_key, join_value(claims, note)))
        else:
            yield from rejoin(queue, tag)
    return expired_count


def _expired_behind(queue: QueueKeys, tag: Tag) -> Tag | None:
    """Returns the oldest blocked message of the same group if it can be dropped."""
    meter = queue.keys.meter
    waiting = Groups(queue).next_blocked(tag.group) if tag.group else None
    if waiting is None or meter.is_exhausted:
        return None
    meter.charge_budget(rules.MESSAGE_WORK)
    properties = queue.properties(message_id := waiting.place.message_id)
    if properties and _is_dropped(queue, properties, *claims_and_note(waiting.index_value)):
        return queue.tag(message_id)
    return None


def _drop(queue: QueueKeys, tag: Tag) -> Sliced[None]:
    return end_message(queue, tag.message_id, tag, [queue.body_to_delete(tag.message_id)])


def _next_due_ms(timed: Search, due: Search, ready: Search, now_ms: int) -> int | None:
    """Returns when the next claim may find a message, or None if no free message is left."""
    is_unfinished = timed.is_unfinished or due.is_unfinished or ready.is_unfinished
    if is_unfinished or due.head or ready.head:
        return now_ms
    return timed.head.due_ms if timed.head else None


def _two_keys_bytes(queue: bytes) -> int:
    """Returns the size of the two keys that change when a message is promoted or taken."""
    return 2 * (len(queue) + rules.INDEX_KEY_BYTES)


def _order_of_head(search: Search) -> tuple[int, ...]:
    return (1,) if search.head is None else (0, -search.head.priority, search.head.due_ms)
