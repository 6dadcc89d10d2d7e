"""Tests the keys of leases that RocksDB reads from the database, instead of keeping them."""

import random
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from metastore.engines.disk.files import Files
from metastore.engines.leases import leased_keys
from metastore.engines.leases.leased_keys import CACHED_KEYS_MAX, LEASED_ROW
from metastore.engines.memory.store import MemoryStore
from metastore.engines.rocksdb.overlay import OverlaidFamily
from metastore.engines.rocksdb.store import RocksStore
from metastore.engines.snapshots.snapshot_format import SnapshotReader
from metastore.engines.tests.engines_under_test import (
    ENGINES,
    digest_of,
    install,
    read,
    run,
    save,
)
from metastore.engines.tests.rocks_crashes import Power, open_cut_store
from metastore.transport.protocol.operations import (
    ExtendedPut,
    LeaseGrant,
    LeaseRevoke,
    LeaseTimeToLive,
    ListLeases,
    Operation,
)
from metastore.transport.protocol.schema import delete_range, put

KEYS = [b"k/%04d" % number for number in range(2000)]
LEASES = (1, 255, 256, -1)  # the rows of the lease -1 begin with eight bytes 0xff


def fill(store: Any) -> None:
    run(store, *(LeaseGrant(lease, 60) for lease in LEASES))
    run(store, *(put(key, b"", lease=LEASES[number % 4]) for number, key in enumerate(KEYS)))


def test_a_start_reads_only_the_first_keys_of_each_lease(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with closing(RocksStore(tmp_path, node_id=1)) as store:
        fill(store)
    seen: list[bytes] = []

    def observe(method: Any) -> None:
        def observed(*arguments: Any) -> Any:
            rows = list(method(*arguments))
            seen.extend(name for name, _ in rows if name.startswith(LEASED_ROW))
            return rows

        monkeypatch.setattr(OverlaidFamily, method.__name__, observed)

    observe(OverlaidFamily.read)
    observe(OverlaidFamily.iter_snapshot)
    with closing(RocksStore(tmp_path, node_id=1)) as store:
        assert len(seen) == len(LEASES) * (CACHED_KEYS_MAX + 1)
        assert read(store, LeaseTimeToLive(-1, True))[-1] == tuple(KEYS[3::4])


def test_the_keys_of_a_growing_lease_leave_the_memory(tmp_path: Path) -> None:
    with closing(RocksStore(tmp_path, node_id=1)) as store:
        fill(store)
        assert [lease.keys for lease in store._state.leases._leases.values()] == [None] * 4


def test_a_checkpoint_copies_no_leased_keys_and_still_exports_those_of_its_moment(
    tmp_path: Path,
) -> None:
    def meanwhile() -> None:
        run(store, put(KEYS[0], b"", lease=255), put(KEYS[0], b"", lease=256), put(KEYS[1], b""))
        run(store, delete_range(KEYS[2]), put(KEYS[2], b"", lease=1), put(b"new", b"", lease=1))
        run(store, LeaseRevoke(-1))

    store, binding = open_cut_store(Power(tmp_path / "data", tmp_path / "left"))
    with closing(store), closing(MemoryStore(tmp_path / "memory", node_id=1)) as reference:
        fill(store)
        fill(reference)
        binding.before_checkpoint = meanwhile
        exported = store.export_snapshot(save(store))
        assert exported.read_bytes() == reference.export_snapshot(save(reference)).read_bytes()
    with SnapshotReader(exported.with_suffix("") / "frozen", Files()) as reader:
        assert not any(name.startswith(LEASED_ROW) for name, _ in reader.meta_rows())


def random_operations(chance: random.Random, leases: list[int]) -> Iterator[Operation]:
    for _ in range(12):
        key, end = sorted(chance.sample(KEYS[:30], 2))
        lease = chance.choice([*LEASES, *leases])
        yield chance.choice(
            [
                *[put(key, b"", lease=lease), put(end, b"", lease=lease)] * 5,
                chance.choice([put(key, b""), delete_range(key), ExtendedPut(key, b"", 0, 0, 25)]),
                chance.choice([LeaseRevoke(lease), delete_range(key, end), *[ListLeases()] * 3]),
                LeaseGrant(chance.choice(LEASES), 60),
                LeaseTimeToLive(lease, True),
            ]
        )


@pytest.mark.parametrize("engine", [name for name in ENGINES if name != "memory"])
def test_leases_behave_as_in_memory_across_restarts_and_snapshots(
    engine: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(leased_keys, "CACHED_KEYS_MAX", 1)
    monkeypatch.setattr(leased_keys, "LOADED_AT_ONCE", 3)
    chance = random.Random(1)
    reference = MemoryStore(tmp_path / "memory", node_id=1)
    store = ENGINES[engine](tmp_path / "rocksdb", node_id=1)
    for step in range(1, 301):
        operations = list(random_operations(chance, reference._state.leases.ids()))
        assert run(store, *operations) == run(reference, *operations)
        if step % 140 == 0:
            install(reference, store, tmp_path / "received")
        elif step % 60 == 0:
            store.close()
            store = ENGINES[engine](tmp_path / "rocksdb", node_id=1)
    assert digest_of(store) == digest_of(reference)
    store.close()
    reference.close()
