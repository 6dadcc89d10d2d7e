"""Observes which names in a real directory would survive a power cut."""

import os
from pathlib import Path

import pytest

from metastore.base import system


def durable_names(directory: Path, monkeypatch: pytest.MonkeyPatch) -> set[str]:
    """Returns the names in the directory, as a set that only a sync of the directory updates."""
    names = set(os.listdir(directory))
    sync_file = system.sync_file

    def sync_and_list(descriptor: int) -> None:
        sync_file(descriptor)
        if os.path.samestat(os.fstat(descriptor), directory.stat()):
            names.clear()
            names.update(os.listdir(directory))

    monkeypatch.setattr(system, "sync_file", sync_and_list)
    return names
