"""Lists the keys of leases for one request, in slices.

A request can list a million keys, and RocksDB needs about a second to read them. So entries are
applied between the slices. A lease has no old revisions, so the listing records the changes of its
leases instead, and undoes them in its result.
"""

from collections.abc import Callable, Iterable

from metastore.engines.meter import SEARCH_PACE, Meter
from metastore.engines.records import Sliced
from metastore.transport.protocol import rules

KEYS_AT_ONCE = 1_000  # keys read per page; the request's budget is checked after each page


class KeyListing:
    """Created by `Leases.begin_listing`. `read_page` takes a lease, the first key and a limit."""

    def __init__(self, read_page: Callable[[int, bytes, int], list[bytes]], meter: Meter) -> None:
        self.meter = meter
        self._read_page = read_page
        # {lease id: {changed key: whether it was attached before its first change}}
        self._changed: dict[int, dict[bytes, bool]] = {}

    def keys_of(self, lease: int) -> Sliced[list[bytes]]:
        """Returns slices that compute the keys that the lease has now, in ascending order. All
        calls must come before the first pause. The slices raise BudgetExceeded."""
        return self._read(lease, self._changed.setdefault(lease, {}))

    def note_change(self, lease: int, keys: Iterable[bytes], *, were_attached: bool) -> None:
        if (changed := self._changed.get(lease)) is not None:
            for key in keys:
                changed.setdefault(key, were_attached)

    def _read(self, lease: int, changed: dict[bytes, bool]) -> Sliced[list[bytes]]:
        keys: list[bytes] = []
        start, size_bytes = b"", 0
        while True:
            page = self._read_page(lease, start, KEYS_AT_ONCE)
            size_bytes += sum(map(len, page)) + len(page) * rules.FRAMING_BYTES
            self.meter.check_fits(size_bytes)  # fail early: a lease can have gigabytes of keys
            self.meter.charge_slice(SEARCH_PACE + len(page) * rules.KEY_WORK)
            keys += page
            if len(page) < KEYS_AT_ONCE:
                break
            start = page[-1] + b"\0"
            if self.meter.should_pause():
                yield
        if changed:
            keys = [key for key in keys if key not in changed]
            keys += [key for key, was_attached in changed.items() if was_attached]
            keys.sort()
        return keys
