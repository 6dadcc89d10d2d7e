"""The leader slows large writes down while the history is larger than the quota allows."""

from dataclasses import replace
from pathlib import Path

from runtime import Runtime, ask, errors, put, results

from metastore.node.settings.schema import Settings
from metastore.transport.protocol import schema
from metastore.transport.protocol.framing import ErrorCode

LARGE = schema.encode_request([schema.put(b"key", bytes(4_000))])


def test_only_large_writes_are_refused_until_a_history_above_the_quota_is_deleted(
    settings: Settings, tmp_path: Path
) -> None:
    node = Runtime(replace(settings, quota_bytes=10_000), tmp_path)
    node.lead()
    for number in range(3):
        ask(node, number, LARGE)
    node.settle()
    assert results(node) == [0, 1, 2]

    ask(node, 3, LARGE)
    assert [error.code for error in errors(node)] == [ErrorCode.UNAVAILABLE]
    ask(node, 4, put(1))
    node.settle()
    assert results(node) == [4]

    for _ in range(2):
        node.leader_tasks.on_tick()
        node.settle()
        node.continue_work(is_idle=True)
    ask(node, 5, LARGE)
    node.settle()
    assert results(node) == [5]
    assert not node.store.alarms
