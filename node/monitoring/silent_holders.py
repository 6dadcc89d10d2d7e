"""Describes the processes that keep their leases without renewing them.

See docs/internals/client.md#protected-leases.
"""

from collections import Counter
from collections.abc import Iterable

from metastore.activity.jobs import JOBS
from metastore.activity.locks import PREFIX_OF_KIND
from metastore.activity.participants import label_or_none, name_or_none
from metastore.activity.queues import split_key
from metastore.engines.store import Store
from metastore.node.services.protected_leases import DELAY_S, ProtectedLeases, Silence
from metastore.transport.protocol.queue_keys import TAKEN

# These limits bound the cost of a status.
PROCESSES_MAX = 10
KEYS_MAX = 200
SHOWN_MAX = 5
NAME_BYTES_MAX = 200


def silent_holders(
    protected: ProtectedLeases, store: Store, *, shows_names: bool
) -> list[tuple[str, float, str]]:
    """Returns each process, for how many seconds it has been silent, and what it holds."""
    found = []
    for lease, silence in protected.silences(PROCESSES_MAX).items():
        keys = store.lease_keys(lease, limit=KEYS_MAX)
        held = Counter(filter(None, (_held(key, lease, shows_names) for key in keys)))
        texts = [text if count == 1 else f"{text} ({count} times)" for text, count in held.items()]
        if len(texts) > SHOWN_MAX or len(keys) == KEYS_MAX:
            texts[SHOWN_MAX:] = ["more"]
        delayed_s = max(0, silence.delays_count - 1) * DELAY_S
        silent_s = store.granted_ttl_s(lease) + silence.overdue_s + delayed_s
        found.append((_process(keys, silence), silent_s, ", ".join(texts) or "a lease"))
    return found


def _process(keys: Iterable[bytes], silence: Silence) -> str:
    """A claim has no label, so a process that has only taken messages is named by the kernel."""
    if (label := next(filter(None, map(label_or_none, keys)), None)) is not None:
        return f"process {label.host}:{label.pid}"
    if silence.process_id > 0:
        return f"process {silence.process_id}"
    return "a process in another container"


def _held(key: bytes, lease: int, shows_name: bool) -> str:
    """Returns "" for a key that keeps nobody waiting."""
    label, path = label_or_none(key), name_or_none(key, lease)
    if (of_queue := split_key(key)) is not None and of_queue[2].startswith(TAKEN):
        name = _quoted(of_queue[0] + of_queue[1])
        return f"a message of the queue {name}" if shows_name else "a message"
    if label is None or path is None or label.role not in ("lock", "semaphore", "election", "job"):
        return ""
    namespace, _, rest = path.partition(PREFIX_OF_KIND.get(label.role, JOBS))
    rest = rest.partition(b"/")[2] if label.role == "job" else rest  # strip "every/" or "once/"
    if shows_name:
        return f"the {label.role} {_quoted(namespace + rest)}"
    return "an election" if label.role == "election" else f"a {label.role}"


def _quoted(name: bytes) -> str:
    return repr(name[:NAME_BYTES_MAX].decode(errors="backslashreplace"))
