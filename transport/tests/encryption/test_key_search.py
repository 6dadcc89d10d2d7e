"""The search for the key of a node: all keys are tried, and the last matching one comes first."""

import queue
from pathlib import Path
from typing import Any

import pytest
import zmq

from metastore.transport.encryption.curve_keys import CurveClient, new_keys
from metastore.transport.encryption.zap import ZapHandler
from metastore.transport.peers.peer_keys import PeerSecurity, keys_in_turn
from metastore.transport.snapshots.snapshot_receiver import SnapshotSender

WAIT_S = 20


def test_every_key_is_tried_once_even_after_the_time_limit() -> None:
    keys = [str(number) for number in range(9)]
    assert list(keys_in_turn(keys, "", lambda: True)) == keys


def test_the_last_matching_key_comes_first_and_all_are_repeated_until_the_time_limit() -> None:
    answers = iter([False, False, True])
    assert list(keys_in_turn("abc", "b", lambda: next(answers))) == [*"bac", *"ba"]
    assert list(keys_in_turn("abc", "gone", lambda: True)) == [*"abc"]
    assert list(keys_in_turn("", "", lambda: False)) == []


def test_the_next_snapshot_begins_with_the_key_that_the_receiver_had_last(
    open_receiver: Any, context: zmq.Context[Any], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    other, own = new_keys(), new_keys()
    security = PeerSecurity(own, [other.public, own.public], lambda key: True)
    tried: list[str] = []

    def as_client(security: PeerSecurity, server_key: str) -> CurveClient:
        tried.append(server_key)
        return CurveClient(security.keys, server_key)

    monkeypatch.setattr(PeerSecurity, "as_client", as_client)
    zap = ZapHandler(context, lambda domain, key: "", lambda error: None)
    address = open_receiver(security=security).server.address
    sender = SnapshotSender(9, 2, 77, 5, context, security=security)
    (tmp_path / "file").write_bytes(b"x")
    outcome: queue.Queue[Any] = queue.Queue()
    first = []
    for _ in range(2):
        tried.clear()
        sender.start(1, address, {}, lambda: tmp_path / "file", lambda *heard: outcome.put(heard))
        assert outcome.get(timeout=WAIT_S) == (True, "")
        first.append(tried[0])
        sender._active[1].join(WAIT_S)  # on_done is called while the transfer is still active
    assert first == [other.public, own.public]
    sender.close()
    zap.close()
