"""Simulates the effect of a power failure on a node's data directory. Only the synced part of the
newest log file remains.

faulty_node.py records the size that each sync covered. After the process was killed, this module
cuts off the rest. Everything else counts as durable. The tests of the engines cover lost names and
snapshots.
"""

import os
from pathlib import Path

# The node appends to the newest of these files. The older files were synced before the newest one
# was created.
LOGS = {"memory": ("wal", "*.segment"), "rocksdb": ("rocksdb/database", "*.log")}


def log_files(data_dir: Path, engine: str) -> list[Path]:
    """Returns the log files, with the oldest first."""
    folder, pattern = LOGS[engine]
    return sorted((data_dir / folder).glob(pattern))


def synced_file(data_dir: Path) -> Path:
    return data_dir.with_name(f"{data_dir.name}.synced")


def faults_that_note_syncs(data_dir: Path) -> list[str]:
    """Returns the arguments of faulty_node.py that record the syncs."""
    return ["--synced", str(synced_file(data_dir))]


def lose_power(data_dir: Path, engine: str) -> int:
    """Cuts off all data that no sync covered. Returns the number of removed bytes. The process must
    have exited.
    """
    newest = log_files(data_dir, engine)[-1]
    synced_bytes = 0
    for line in synced_file(data_dir).read_text().splitlines():
        size, name = line.split(" ")
        if name == newest.name:
            synced_bytes = max(synced_bytes, int(size))
    before = newest.stat().st_size
    os.truncate(newest, min(before, synced_bytes))
    return before - newest.stat().st_size
