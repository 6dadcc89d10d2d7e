"""The bytes of one simulated file: the bytes that programs see, and the bytes that are durable.

file_tree.py uses this module. An append does not copy the existing bytes. Only a loss of power and
a failed sync read the whole file.

    data      [ durable .......... | not synced ............. ]
                                   ^ _synced
    _cut_off  durable bytes from _synced on that an unsynced truncation has removed
"""

import random

PAGE_BYTES = (512, 4096)  # possible units in bytes that a disk writes completely or not at all


class SimulatedFile:
    __slots__ = ("_cut_off", "_is_rewritten", "_missing", "_starts", "_synced", "data")

    def __init__(self) -> None:
        self.data = bytearray()
        self._synced = 0
        self._cut_off = b""
        self._starts: list[int] = []  # the offset of each write
        # Start and end of the bytes that a failed sync did not write. The page cache still shows
        # these bytes, but no later sync writes them.
        self._missing = (0, 0)
        self._is_rewritten = False

    def append(self, data: bytes) -> None:
        if self._missing[1] == len(self.data):  # this append writes the last, shared page again
            self._miss(self._missing[0], len(self.data) // PAGE_BYTES[-1] * PAGE_BYTES[-1])
        self._starts.append(len(self.data))
        self.data += data

    def truncate(self, size_bytes: int) -> None:
        if size_bytes < self._synced:
            self._cut_off = bytes(self.data[size_bytes : self._synced]) + self._cut_off
            self._synced = size_bytes
        self._miss(self._missing[0], min(self._missing[1], size_bytes))
        del self.data[size_bytes:]
        self._forget_starts()

    def rewrite(self, start: int, data: bytes) -> None:
        """Writes the existing bytes from `start` to the end again. This repairs a failed sync only
        if `start` is not behind the first missing byte. Raises ValueError if the bytes differ."""
        if self.data[start:] != data:
            raise ValueError("only what stands there can be written again")
        self._is_rewritten = start <= self._missing[0]

    def sync(self) -> None:
        self._synced = len(self.data)
        self._cut_off = b""
        if self._is_rewritten:
            self._miss(0, 0)

    def fail_to_sync(self) -> None:
        """Fails as on ext4 and XFS: the data that could not be written stays readable and counts as
        written."""
        if self._cut_off or self._synced == len(self.data):
            return self.lose_unsynced()
        start = self._missing[0] if self._missing[1] else self._synced
        self._synced = len(self.data)
        self._miss(start, len(self.data))

    def _miss(self, start: int, end: int) -> None:
        self._missing, self._is_rewritten = (start, end) if start < end else (0, 0), False

    @property
    def durable(self) -> bytes:
        start, end = self._missing
        synced = self.data[: self._synced]
        return bytes(synced[:start] + bytes(end - start) + synced[end:]) + self._cut_off

    def lose_unsynced(self) -> None:
        """Drops all bytes that were not synced. A failed sync does the same if the kernel drops the
        pages that it could not write."""
        self._become(self.durable)

    def lose_power(self, chance: random.Random) -> None:
        """Simulates a loss of power for the unsynced bytes. Either none survive, or all up to some
        byte, or any of the pages. In the last case the file has a length that it had at some
        moment."""
        if self._synced == len(self.data) and not self._cut_off and not self._missing[1]:
            return
        fate = chance.random()
        if fate < 0.25 or self._missing[1]:
            self.lose_unsynced()
        elif fate < 0.5 and not self._cut_off:
            self.truncate(chance.randint(self._synced, len(self.data)))
        else:
            self._become(self._mixture(chance))
        self.sync()

    @property
    def bytes_that_rot(self) -> int:
        """The number of durable bytes in which `rot` may damage a bit. The last write is excluded
        unless it is the only one. Damage in the last write looks like an interrupted write."""
        return min(self._synced, (self._starts and self._starts[-1]) or len(self.data))

    def rot(self, chance: random.Random) -> int:
        """Flips one bit. Returns the offset of its byte."""
        place = chance.randrange(self.bytes_that_rot)
        self.data[place] ^= 1 << chance.randrange(8)
        return place

    def _mixture(self, chance: random.Random) -> bytes:
        old, new = self.durable, bytes(self.data)
        ends = [start for start in self._starts if start > self._synced]
        size = chance.choice((len(old), len(new), *ends))
        page_bytes = chance.choice(PAGE_BYTES)
        old_share = chance.choice((0.1, 0.5, 0.9))
        mixed = bytearray(size)
        for start in range(0, size, page_bytes):
            source = old if chance.random() < old_share else new
            page = source[start : min(start + page_bytes, size)]
            mixed[start : start + len(page)] = page
        return bytes(mixed)

    def _become(self, durable: bytes) -> None:
        self.data = bytearray(durable)
        self._miss(0, 0)
        self._forget_starts()
        self.sync()

    def _forget_starts(self) -> None:
        while self._starts and self._starts[-1] >= len(self.data):
            self._starts.pop()
