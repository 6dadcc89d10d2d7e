"""A folder keeps working when it is copied or renamed, or when files around it are deleted."""

import os
import shutil
import sys
from pathlib import Path

import pytest

import metastore
from integration.support.opened_folders import Programs, next_line, node_of
from metastore.cli.stop import stop_node
from metastore.embedded import attachment, control_socket, files
from metastore.engines.contract import LogRecord
from metastore.engines.memory.segments import RecordKind, decode_entry, records
from metastore.node.storage.identity import IDENTITY_FILE
from metastore.offline.inspection import requests_of
from metastore.testing.waiting import eventually


def test_the_client_of_a_copy_never_reaches_the_original(programs: Programs) -> None:
    with programs.open() as store:
        store.put("key", "value")
    stop_node(programs.folder)
    shutil.copytree(programs.folder, programs.root / "copy")
    original, copy = programs.open(), programs.open("copy")
    for number in range(2):
        copy.put(f"copy/{number}", "")
        node_of(programs.root / "copy").kill()
    assert copy.range("", prefix=True).count == 3
    assert original.range("", prefix=True).count == 1


def wait_for_the_last_write(programs: Programs) -> None:
    """`close` does not wait until the node has written the end of the client's session. A new
    node also registers itself, before or after that."""
    (segment,) = programs.folder.rglob("*.segment")

    def is_written() -> bool:
        written = records(segment.read_bytes(), sequence=1)
        payloads = (record.payload for record in written if record.kind == RecordKind.ENTRY)
        texts = [str(requests_of(LogRecord(*decode_entry(one)))) for one in payloads]
        of_clients = [text for text in texts if "members: update" not in text]
        return of_clients != texts and "close session" in of_clients[-1]

    eventually("the log ends with the end of the session", is_written)


@pytest.mark.parametrize("is_same_node", [False, True])
def test_a_copy_that_overwrites_an_unused_folder_is_served_at_once(
    programs: Programs, is_same_node: bool
) -> None:
    with programs.open() as store:
        store.put("key", "copied")
    wait_for_the_last_write(programs)
    if not is_same_node:
        stop_node(programs.folder)
    sockets = shutil.ignore_patterns(files.SOCKET, files.STATUS)
    copy = shutil.copytree(programs.folder, programs.root / "copy", ignore=sockets)
    with programs.open() as store, store.lock("released"):
        store.put("key", "overwritten")
    wait_for_the_last_write(programs)
    shutil.copytree(copy, programs.folder, dirs_exist_ok=True)
    assert programs.open().get("key").text == "copied"


def test_a_node_does_not_take_its_own_chmod_for_a_copy(
    programs: Programs, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Imitates a volume that shows the same permissions after every chmod."""
    code = "import os; real = os.fchmod; os.fchmod = lambda file, mode: real(file, 0o777)"
    (programs.root / "sitecustomize.py").write_text(code)
    monkeypatch.syspath_prepend(programs.root)
    programs.folder.mkdir()
    programs.folder.chmod(0o777)
    identity = programs.folder / files.DATA / IDENTITY_FILE
    with programs.open():
        node, changed_ns = node_of(programs.folder), identity.stat().st_ctime_ns
        eventually("the node repeats its chmod", lambda: identity.stat().st_ctime_ns > changed_ns)
    programs.open()
    assert node_of(programs.folder) == node


def test_a_copy_with_hard_links_does_not_reach_the_running_original(programs: Programs) -> None:
    programs.open().put("key", "value")
    shutil.copytree(programs.folder, programs.root / "copy", copy_function=os.link)
    assert control_socket.connect_or_none(programs.root / "copy") is None
    assert programs.open().get("key").text == "value"
    with pytest.raises(metastore.MetastoreError, match="is in use by process"):
        programs.open("copy")


def test_the_node_outlives_the_release_that_has_started_it(programs: Programs) -> None:
    release = programs.root / "release"
    release.mkdir()
    programs.folder.mkdir()
    (release / "data").symlink_to(programs.folder)
    (release / "metastore").symlink_to(Path(metastore.__file__).parent)
    code = "import metastore; store = metastore.open('release/data'); print(); input()"
    old = programs.start(code, os.environ | {"PYTHONPATH": str(release)})
    next_line(old)
    store, node = programs.open(), node_of(programs.folder)
    old.communicate("\n")
    shutil.rmtree(release)
    code = (
        "import os, metastore; metastore.open('data').lock('a', ttl_s=3600).acquire(); os._exit(0)"
    )
    assert programs.start(code).wait() == 0
    assert store.lock("a").acquire(timeout_s=30)
    assert node_of(programs.folder) == node


def test_a_project_can_be_renamed_while_its_node_runs(programs: Programs) -> None:
    old = programs.open("old/data")
    (programs.root / "old").rename(programs.root / "new")
    programs.open("new/data").put("key", "value")
    assert old.get("key").text == "value"


def test_users_follow_a_store_that_has_taken_the_place_of_theirs(programs: Programs) -> None:
    old = programs.open()
    lock = old.lock("job", ttl_s=3600).acquire()
    assert lock is not None
    programs.folder.rename(programs.root / "aside")
    programs.open().put("key", "new")
    eventually("the old lock is lost", lambda: not lock.is_held)
    assert old.get("key").text == "new"


def test_the_socket_and_the_lock_files_can_be_deleted(programs: Programs) -> None:
    programs.open().put("key", "value")
    node = node_of(programs.folder)
    for name in (files.SOCKET, files.STATUS, f"{files.DATA}/lock"):
        (programs.folder / name).unlink()
    assert programs.open().get("key").text == "value"
    eventually("the data are locked again", (programs.folder / files.DATA / "lock").exists)
    eventually("the status answers", lambda: programs.open().admin.status()[1].state == "leader")
    assert node_of(programs.folder) == node


def test_a_newer_program_that_cannot_start_a_node_uses_the_older_one(
    programs: Programs, monkeypatch: pytest.MonkeyPatch
) -> None:
    programs.open().put("key", "value")
    monkeypatch.setattr(sys, "frozen", True, raising=False)
    monkeypatch.setattr(attachment, "__version__", "99.0")
    assert programs.open().get("key").text == "value"


def test_a_frozen_program_gets_a_clear_error(
    programs: Programs, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys, "frozen", True, raising=False)
    with pytest.raises(metastore.NodeStopped, match=r"frozen.*METASTORE_URL"):
        programs.open()
