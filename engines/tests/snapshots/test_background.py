"""Tests the threads on which the engines write snapshots and backups."""

from threading import Thread

import pytest

from metastore.engines.snapshots.background import BackgroundWork


def test_closing_does_not_hide_that_a_thread_could_not_start(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def refuse(_: Thread) -> None:
        raise RuntimeError("can't start new thread")

    monkeypatch.setattr(Thread, "start", refuse)
    background = BackgroundWork()
    with pytest.raises(RuntimeError, match="can't start new thread"):
        background.start("snapshot", int, print)
    background.close()
