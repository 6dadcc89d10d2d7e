"""The summary of an expiry index, which the engines keep and a test clock ages."""

import re
from typing import NamedTuple, Self

_SUMMARY = re.compile(rb"(\d{1,18}) (\d{1,16}) (\d{1,16}) (\d{1,15})")


class Summary(NamedTuple):
    entries: int
    first_ms: int  # no index key is due before this time, so searches start here
    latest_ms: int  # when the summary last changed (the leader's time plus `offset_ms`)
    offset_ms: int

    @classmethod
    def parse(cls, value: bytes) -> Self | None:
        found = _SUMMARY.fullmatch(value)
        return cls(*map(int, found.groups())) if found else None

    def encode(self) -> bytes:
        return b"%d %d %d %d" % self
