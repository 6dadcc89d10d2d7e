"""The sentences of the status that tell an operator what to do."""

from pathlib import Path

from metastore.engines.memory.store import MemoryStore
from metastore.node.monitoring.status_details import full_soon_or_none, store_alarm
from metastore.transport.protocol.schema import Alarm


def test_a_full_store_is_reported_with_size_quota_and_the_revision_to_compact(
    tmp_path: Path,
) -> None:
    store = MemoryStore(tmp_path, node_id=1)
    text, _, advice = store_alarm(int(Alarm.NOSPACE), store, 5000).partition("; ")
    assert text == (
        f"NOSPACE: the store has {store.size_bytes} bytes, quota_bytes is 5000, and writes are "
        "refused"
    )
    assert advice.startswith("delete keys, then run `metastore compact REVISION`")
    assert f"(now {store.revision};" in advice


def test_a_store_with_more_than_nine_tenths_of_its_quota_is_reported(tmp_path: Path) -> None:
    store = MemoryStore(tmp_path, node_id=1)
    store._state.keys.size_bytes = 900
    assert full_soon_or_none(store, 0) is None
    assert full_soon_or_none(store, 1_000) is None
    store._state.keys.size_bytes = 901
    assert (full_soon_or_none(store, 1_000) or "").startswith("the store has 901 bytes")
