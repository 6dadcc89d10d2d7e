"""Real files: what is durable after a call has returned."""

from pathlib import Path

from metastore.engines.disk.files import Files


class Syncing(Files):
    """Records which directories were synced, and their entries at that time."""

    def __init__(self) -> None:
        self.synced: list[tuple[Path, list[str]]] = []

    def sync_directory(self, directory: Path) -> None:
        self.synced.append((directory, self.entries(directory)))
        super().sync_directory(directory)


def test_make_directory_creates_missing_parents_and_syncs_the_name_of_each(
    tmp_path: Path,
) -> None:
    """A synced file is lost if a power failure removes the name of its directory."""
    files = Syncing()
    files.make_directory(tmp_path / "a" / "b")
    assert files.synced == [(tmp_path, ["a"]), (tmp_path / "a", ["b"])]
    files.make_directory(tmp_path / "a" / "b")
    assert len(files.synced) == 2
