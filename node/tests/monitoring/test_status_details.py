"""The sentences of the status that tell an operator what to do."""

from pathlib import Path

from metastore.engines.memory.store import MemoryStore
from metastore.node.monitoring.status_details import full_soon_or_none, store_alarm
from metastore.node.services.space import Space
from metastore.transport.protocol.schema import Alarm


def space_of(folder: Path, live_bytes: int, size_bytes: int, kept_revisions: int) -> Space:
    store = MemoryStore(folder, node_id=1)
    store._state.keys.live_bytes, store._state.keys.size_bytes = live_bytes, size_bytes
    return Space(store, quota_bytes=1_000, auto_compact_revisions=kept_revisions, tick_ms=100)


def test_the_advice_for_a_full_store_has_a_compaction_only_if_it_is_not_automatic(
    tmp_path: Path,
) -> None:
    assert store_alarm(int(Alarm.NOSPACE), space_of(tmp_path, 1_001, 1_050, 10)) == (
        "NOSPACE: the store has 1001 bytes, quota_bytes is 1000, and writes are refused; delete "
        "keys, or raise quota_bytes on all nodes"
    )
    assert "`metastore compact" in store_alarm(int(Alarm.NOSPACE), space_of(tmp_path, 0, 1_050, 0))


def test_a_store_with_more_than_nine_tenths_of_its_quota_is_reported(tmp_path: Path) -> None:
    assert full_soon_or_none(space_of(tmp_path, 900, 950, 10)) is None
    assert "has 901 bytes" in (full_soon_or_none(space_of(tmp_path, 901, 950, 10)) or "")
    assert "has 950 bytes" in (full_soon_or_none(space_of(tmp_path, 0, 950, 0)) or "")
