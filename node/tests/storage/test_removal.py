"""A data directory remembers the removal of its node, and no other refusal."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from integration.support.hardware.directory_syncs import durable_names
from metastore.engines.disk.files import UNFINISHED
from metastore.node.exit_codes import describe
from metastore.node.storage.identity import (
    CopiedDirectory,
    DataDirectory,
    JoinRefused,
    LostData,
    OtherBootstrap,
    RemovedByRecovery,
    RemovedFromCluster,
    open_data_directory,
)
from metastore.node.storage.removal import (
    REMOVAL_FILE,
    forget_removal,
    is_removal_recorded,
    remembering_removal,
)


@pytest.fixture
def empty(tmp_path: Path) -> Iterator[DataDirectory]:
    with closing(open_data_directory(tmp_path / "data", 1, 2, "memory")) as directory:
        yield directory


@pytest.fixture
def member(empty: DataDirectory) -> DataDirectory:
    empty.note_log()
    return empty


def stop_with(error: Exception, directory: DataDirectory) -> None:
    with pytest.raises(type(error)), remembering_removal(directory):
        raise error


@pytest.mark.parametrize("removal", [RemovedFromCluster(2), RemovedByRecovery(2, 9, 1)])
def test_each_later_start_repeats_the_exit_code_and_the_text(
    member: DataDirectory, removal: Exception
) -> None:
    stop_with(removal, member)
    for _ in range(2):
        with pytest.raises(RemovedFromCluster) as repeated, remembering_removal(member):
            pass
        assert describe(repeated.value) == describe(removal)


@pytest.mark.parametrize(
    "refusal", [LostData(), OtherBootstrap(), JoinRefused(), CopiedDirectory(2, "b")]
)
def test_other_refusals_are_not_recorded(member: DataDirectory, refusal: Exception) -> None:
    stop_with(refusal, member)
    assert not is_removal_recorded(member.path)


def test_an_empty_node_that_asks_for_a_removed_id_records_nothing(empty: DataDirectory) -> None:
    stop_with(RemovedFromCluster(2), empty)
    assert not is_removal_recorded(empty.path)


def test_a_failed_write_does_not_hide_the_removal(member: DataDirectory) -> None:
    (member.path / (REMOVAL_FILE + UNFINISHED)).mkdir()
    stop_with(RemovedFromCluster(2), member)


def test_a_removal_is_recorded_and_forgotten_durably(
    member: DataDirectory, monkeypatch: pytest.MonkeyPatch
) -> None:
    names = durable_names(member.path, monkeypatch)
    stop_with(RemovedFromCluster(2), member)
    assert REMOVAL_FILE in names
    forget_removal(member.path)
    assert REMOVAL_FILE not in names
