"""The record locks with which a process marks its waiters in a folder."""

import math
import threading
from pathlib import Path

import pytest

from metastore.base.record_locks import RecordLocks
from metastore.client.leases import protection
from metastore.client.leases.protection import Folder, Protection
from metastore.transport.lease_marks import offset_of

LEASE_ID = 7


def test_waiters_beyond_the_limit_are_marked_when_others_have_left(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(protection, "MARKED_WAITERS_MAX", 2)
    (tmp_path / "marks").touch()
    marks = RecordLocks(tmp_path / "marks")
    folder = Folder(marks, lambda: True, lambda: 0.0, lambda _: None, 5)
    protected = Protection(LEASE_ID, folder, threading.RLock(), folder.now)
    protected.add_work("holder", math.inf)
    for key in (b"a", b"b", b"c"):
        protected.add_waiter(key, key)
    assert set(marks._lengths) == {LEASE_ID, offset_of(b"a"), offset_of(b"b")}
    protected.remove(b"a")
    assert set(marks._lengths) == {LEASE_ID, offset_of(b"b"), offset_of(b"c")}
