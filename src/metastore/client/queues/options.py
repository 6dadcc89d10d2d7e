"""The options of a Queue object, and the error for a worker that omits one.

The store keeps no options of a queue, so those of the object that takes a message count. Only
`max_attempts=1` also travels with that object's `put`, but not with `ops.enqueue` or the outbox.
"""

from collections import OrderedDict
from dataclasses import dataclass, field
from datetime import timedelta
from weakref import WeakKeyDictionary

from metastore.client.arguments import check_number, to_delay_s, to_ttl
from metastore.client.leases.renewer import LeaseRenewer
from metastore.client.queues.consumer import MessageDispatcher
from metastore.client.queues.queue_rules import QueueRules
from metastore.client.recipes.contender import TTL_S
from metastore.client.runs.dispatcher import LOG, dispatchers
from metastore.transport.protocol.rules import QUEUE_LIMIT_MAX

QUEUES_REMEMBERED = 1000  # for each client, because a program can have a queue for each customer


class _Default(int):
    """Tells an omitted option from the same number that a caller has passed."""


QUEUE_TTL_S: int = _Default(TTL_S)
ATTEMPTS_MAX: int = _Default(25)  # with the default backoff, enough for an overnight outage
RETRY_DELAY_S: int = _Default(2)
_DEFAULTS = {
    "ttl_s": QUEUE_TTL_S,
    "max_attempts": ATTEMPTS_MAX,
    "retry_delay_s": RETRY_DELAY_S,
    "limit": None,
}


def to_rules(
    name: str,
    prefix: bytes,
    ttl_s: int | timedelta,
    max_attempts: int | None,
    retry_delay_s: float | timedelta,
    limit: int | None,
) -> QueueRules:
    """Raises InvalidRequest if an option is invalid."""
    given = zip(_DEFAULTS.items(), (ttl_s, max_attempts, retry_delay_s, limit), strict=True)
    omitted = frozenset(option for (option, default), value in given if value is default)
    ttl_s = to_ttl(TTL_S if "ttl_s" in omitted else ttl_s)
    if "retry_delay_s" in omitted:
        retry_delay_s = int(RETRY_DELAY_S)
    if "max_attempts" in omitted:
        max_attempts = int(ATTEMPTS_MAX)
    if max_attempts is not None:
        check_number("max_attempts", max_attempts, minimum=1)
    if limit is not None:
        check_number("limit", limit, minimum=1, maximum=QUEUE_LIMIT_MAX)
    retry_delay_s = to_delay_s("retry_delay_s", retry_delay_s)
    return QueueRules(name, prefix, ttl_s, max_attempts, retry_delay_s, limit, omitted)


@dataclass(slots=True)
class _Given:
    """The options that differ from their default, from all objects of one queue."""

    values: dict[str, object] = field(default_factory=dict)
    is_take_reported: bool = False


# By the prefix of a queue. All namespaces of a client share its renewer. A lock could stay held
# after a fork, so each step is a single call that threads cannot interrupt.
_GIVEN: WeakKeyDictionary[LeaseRenewer, OrderedDict[bytes, _Given]] = WeakKeyDictionary()


def remember_options(renewer: LeaseRenewer, rules: QueueRules) -> None:
    """Also checks the running consumers, which usually start before the first message is sent."""
    values = {name: getattr(rules, name) for name in _DEFAULTS}
    if not (values := {name: one for name, one in values.items() if one != _DEFAULTS[name]}):
        return
    queues = _GIVEN.setdefault(renewer, OrderedDict())
    known = queues.setdefault(rules.prefix, _Given())
    if len(queues) > QUEUES_REMEMBERED:
        queues.popitem(last=False)
    new = {name: value for name, value in values.items() if name not in known.values}
    known.values = known.values | values
    for one in dispatchers() if new else ():
        is_active = one.renewer is renewer and not one.is_stopped
        if is_active and isinstance(one, MessageDispatcher) and one.rules.prefix == rules.prefix:
            _report(one.rules, new)


def check_consumer(renewer: LeaseRenewer, rules: QueueRules) -> None:
    if known := _known(renewer, rules):
        _report(rules, known.values)


def check_take(renewer: LeaseRenewer, rules: QueueRules) -> None:
    """Reports only once for each queue, because a worker calls `take` in a loop."""
    if (known := _known(renewer, rules)) and not known.is_take_reported:
        known.is_take_reported = _report(rules, known.values)


def _known(renewer: LeaseRenewer, rules: QueueRules) -> _Given | None:
    queues = _GIVEN.get(renewer)
    return queues.get(rules.prefix) if queues else None


def _report(rules: QueueRules, given: dict[str, object]) -> bool:
    """Logs the options that these rules omit, and returns whether there are any."""
    missing = [f"{name}={value}" for name, value in given.items() if name in rules.omitted]
    if missing:
        text = (
            "worker omits options that this client was given for its queue, so it does not apply "
            "them: queue=%r %s; pass them to the queue() whose object consumes the messages"
        )
        if "max_attempts" in given.keys() & rules.omitted:
            text += ", or pass max_attempts to each put(), ops.enqueue() and Outbox.put()"
        LOG.error(text, rules.name, " ".join(missing))
    return bool(missing)
