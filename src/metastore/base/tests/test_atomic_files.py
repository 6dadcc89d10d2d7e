"""Files are written under a temporary name and replace their target only when they are complete."""

import os
import stat
from pathlib import Path

import pytest

from metastore.base.atomic_files import atomic_write


@pytest.fixture
def target(tmp_path: Path) -> Path:
    (tmp_path / "file").write_bytes(b"before")
    return tmp_path / "file"


def test_a_file_replaces_its_target_only_after_its_check(target: Path) -> None:
    seen: list[tuple[bytes, bytes]] = []

    def check(path: Path) -> None:
        seen.append((path.read_bytes(), target.read_bytes()))

    with atomic_write(target, check) as file:
        file.write(b"new")
    assert seen == [(b"new", b"before")]
    assert target.read_bytes() == b"new"
    assert list(target.parent.iterdir()) == [target]


def test_a_failed_check_leaves_the_target_unchanged(target: Path) -> None:
    def fail(path: Path) -> None:
        raise ValueError("not whole")

    with pytest.raises(ValueError, match="not whole"), atomic_write(target, fail) as file:
        file.write(b"half")
    assert target.read_bytes() == b"before"
    assert list(target.parent.iterdir()) == [target]


def test_two_concurrent_writers_do_not_overwrite_the_temporary_files_of_each_other(
    target: Path,
) -> None:
    with atomic_write(target) as last:
        last.write(b"the l")
        last.flush()
        with atomic_write(target) as first:
            first.write(b"the first")
        last.write(b"ast")
        last.flush()
        assert target.read_bytes() == b"the first"
    assert target.read_bytes() == b"the last"
    assert list(target.parent.iterdir()) == [target]


def test_only_the_temporary_file_of_a_killed_writer_is_removed(target: Path) -> None:
    left = target.with_name("file.0123abcd.unfinished")
    others = [target.with_name(name) for name in ("file.unfinished", "other.0123abcd.unfinished")]
    for path in (left, *others):
        path.write_bytes(b"x")
    with atomic_write(target) as file:
        file.write(b"new")
    assert sorted(target.parent.iterdir()) == sorted([target, *others])


def test_a_new_file_is_for_its_owner_alone_and_a_replaced_one_keeps_its_mode(
    tmp_path: Path,
) -> None:
    private, shared = tmp_path / "private", tmp_path / "shared"
    shared.write_bytes(b"before")
    shared.chmod(0o640)
    for path, mode in ((private, 0o600), (shared, 0o640)):
        with atomic_write(path) as file:
            assert stat.S_IMODE(os.fstat(file.fileno()).st_mode) == mode
        assert stat.S_IMODE(path.stat().st_mode) == mode


def test_a_replaced_file_does_not_pass_on_its_set_user_id_bit(target: Path) -> None:
    target.chmod(0o4755)
    with atomic_write(target) as file:
        file.write(b"new")
    assert stat.S_IMODE(target.stat().st_mode) == 0o755


def test_a_symbolic_link_stays_and_the_file_behind_it_is_replaced(target: Path) -> None:
    (target.parent / "folder").mkdir()
    link = target.parent / "folder" / "link"
    link.symlink_to("../file")
    with atomic_write(link) as file:
        file.write(b"new")
    assert link.is_symlink()
    assert target.read_bytes() == b"new"
    assert list(link.parent.iterdir()) == [link]
