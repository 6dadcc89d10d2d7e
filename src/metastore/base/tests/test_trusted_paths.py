"""Root follows only its own symbolic links. Everything else resolves as the kernel would."""

import errno
import os
from collections.abc import Callable
from pathlib import Path

import pytest

from metastore.base import system, trusted_paths
from metastore.base.atomic_files import atomic_write
from metastore.base.trusted_paths import ForeignLink, open_path, read_bytes

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a file away")

EVE = 61_003


@pytest.fixture(autouse=True)
def victim(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Creates private/file and Eve's directory `home` in the working directory."""
    monkeypatch.chdir(tmp_path)
    os.mkdir("home")
    os.chown("home", EVE, EVE)
    os.mkdir("private", 0o700)
    (file := tmp_path / "private/file").write_bytes(b"private")
    return file


def plant(name: str, target: str) -> None:
    os.symlink(target, name)
    os.lchown(name, EVE, EVE)


def replace(path: Path) -> None:
    with atomic_write(path) as file:
        file.write(b"new")


def pin(path: Path) -> None:
    with trusted_paths.descriptor_path(path):
        pass


def truncate(path: Path) -> None:
    os.close(open_path(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC))


USES = [read_bytes, replace, pin, truncate, trusted_paths.check, trusted_paths.make_directories]


@pytest.mark.parametrize("use", USES)
@pytest.mark.parametrize(
    "path", ["home/file", "home/folder/file", "home/folder/new", "to-file", "to-folder/file"]
)
def test_a_link_of_another_user_is_refused_anywhere_in_the_path(
    victim: Path, use: Callable[[Path], object], path: str
) -> None:
    plant("home/file", "../private/file")
    plant("home/folder", "../private")
    os.symlink("home/file", "to-file")
    os.symlink(Path("home/folder").absolute(), "to-folder")
    descriptors = os.listdir("/dev/fd")
    with pytest.raises(ForeignLink, match=f"user {EVE}"):
        use(Path(path))
    assert (victim.read_bytes(), os.listdir("private")) == (b"private", ["file"])
    assert len(os.listdir("/dev/fd")) <= len(descriptors)


@pytest.mark.parametrize("name", ["home/folder", "home/folder/file"])
def test_a_link_that_appears_right_after_the_check_is_not_followed(
    monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    os.mkdir("home/folder")
    Path("home/folder/file").touch()
    read_link = system.read_link_or_none

    def read_and_swap(checked: str, directory: int) -> system.Link | None:
        link = read_link(checked, directory)
        if checked == Path(name).name:
            os.rename(name, "home/old")
            plant(name, os.path.abspath(name.replace("home/folder", "private")))
        return link

    monkeypatch.setattr(system, "read_link_or_none", read_and_swap)
    with pytest.raises(OSError, match=r"symbolic links|Not a directory"):
        read_bytes("home/folder/file")


def test_a_file_is_replaced_in_the_directory_that_was_checked(victim: Path) -> None:
    os.mkdir("home/folder")
    with atomic_write(Path("home/folder/file")) as file:
        file.write(b"new")
        os.rename("home/folder", "home/old")
        plant("home/folder", "../private")
    assert (victim.read_bytes(), Path("home/old/file").read_bytes()) == (b"private", b"new")


@pytest.mark.linux
def test_a_hard_link_to_a_link_of_root_is_refused_in_the_directory_of_another_user(
    victim: Path,
) -> None:
    os.symlink(victim, "link")
    os.link("link", "home/link", follow_symlinks=False)
    assert read_bytes("link") == b"private"
    with pytest.raises(ForeignLink, match="hard link"):
        read_bytes("home/link")


@pytest.mark.parametrize(
    "path", ["home/link", "mount/file", "mount/..data/../private/file", "./private//file"]
)
def test_the_links_of_root_are_followed(victim: Path, path: str) -> None:
    os.symlink(victim, "home/link")
    os.mkdir("mount")  # like a Secret in Kubernetes
    os.chmod("mount", 0o1777)
    os.symlink("../private/", "mount/..data")
    os.symlink("..data/file", "mount/file")
    assert read_bytes(path) == b"private"
    replace(Path(path))
    assert victim.read_bytes() == b"new"


def test_an_inherited_pipe_of_another_user_can_be_named() -> None:
    """This is what `<(...)` and /dev/stdin are under sudo."""
    reader, writer = os.pipe()
    with open(reader, "rb"):
        with open(writer, "wb"):
            if os.fstat(reader).st_nlink:  # macOS has no owner for a pipe
                os.fchown(reader, EVE, EVE)
            with open(f"/dev/fd/{writer}", "wb", opener=open_path) as file:
                file.write(b"piped")
        assert read_bytes(f"/dev/fd/{reader}") == b"piped"


@pytest.mark.parametrize(
    ("path", "number"),
    [
        ("loop", errno.ELOOP),
        ("", errno.ENOENT),
        ("missing/file", errno.ENOENT),
        ("private/file/", errno.ENOTDIR),
    ],
)
def test_other_errors_are_the_usual_ones_and_name_the_whole_path(path: str, number: int) -> None:
    os.symlink("loop", "loop")
    with pytest.raises(OSError, match=os.strerror(number)) as raised:
        read_bytes(path)
    assert raised.value.filename == path


def test_other_users_follow_any_link(victim: Path) -> None:
    for path in (Path(), Path("home"), victim.parent, victim):
        path.chmod(0o755)
    plant("home/link", "../private/file")
    os.seteuid(EVE + 1)
    try:
        assert read_bytes("home/link") == b"private"
    finally:
        os.seteuid(0)


def test_root_controls_no_directory_in_which_another_user_can_create_or_rename() -> None:
    for name, mode in (("sticky", 0o1777), ("open", 0o775), ("home", 0o755)):
        os.makedirs(f"{name}/of-root", 0o700)
        os.chmod(name, mode)
    paths = [
        "private/new",
        "sticky/of-root",
        "sticky",
        "sticky/new",
        "open/of-root",
        "home/of-root",
    ]
    controlled = [path for path in paths if trusted_paths.is_controlled_by_root(Path(path))]
    assert controlled == ["private/new", "sticky/of-root"]
