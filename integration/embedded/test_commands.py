"""`metastore --dir FOLDER` makes every command work on a folder of `metastore.open`."""

import json
import os
import shutil
import urllib.error
import urllib.request
from typing import Any

import pytest
from click.testing import CliRunner

import metastore
from integration.support.opened_folders import (
    Programs,
    free_address,
    next_line,
    node_of,
    nodes_below,
    other_release,
)
from metastore.cli.folder import folder_hint
from metastore.cli.main import cli
from metastore.testing.waiting import eventually


@pytest.mark.smoke
def test_commands_reach_the_node_and_start_it_if_necessary(
    programs: Programs, monkeypatch: pytest.MonkeyPatch
) -> None:
    with programs.open() as store:
        store.put("key", "value")
    # On a busy machine, the unused node could stop by itself before a new process has started.
    stopped = CliRunner().invoke(cli, ["--dir", str(programs.folder), "stop"])
    assert "has stopped" in stopped.stdout
    assert not nodes_below(programs.root)
    assert "not running" in programs.command("stop").stdout
    assert programs.command("inspect", "--verify").returncode == 0
    monkeypatch.setenv("METASTORE_URL", "metastore://192.0.2.1")
    status = programs.command("status")
    assert "healthy" in status.stdout
    assert "this command started it" in status.stderr
    assert programs.command("get", "key").stdout == "value\n"
    assert "is ready" in programs.command("ready").stdout
    assert "no problems found" in programs.command("doctor").stdout
    assert "all 1 nodes agree" in programs.command("check", "--hash").stdout


def test_a_newer_command_leaves_the_node_running(
    programs: Programs, monkeypatch: pytest.MonkeyPatch
) -> None:
    programs.open()
    node = node_of(programs.folder)
    other_release(programs.root / "new", "99.0")
    monkeypatch.setenv("PYTHONPATH", str(programs.root / "new"))
    assert programs.command("put", "key", "value").returncode == 0
    assert node_of(programs.folder) == node


def test_the_timeout_limits_the_wait_for_a_paused_node(programs: Programs) -> None:
    programs.open()
    (node := node_of(programs.folder)).suspend()
    done = programs.command("--timeout", "0.5", "status")
    node.resume()
    assert "did not respond within 0.5 s" in done.stderr


def test_doctor_reports_a_paused_node_with_its_process_id(programs: Programs) -> None:
    programs.open()
    (node := node_of(programs.folder)).suspend()
    done = programs.command("doctor")
    node.resume()
    assert (done.returncode, "did not respond within 3 s" in done.stderr) == (3, True)
    assert f"kill -CONT {node.pid}" in done.stderr


def test_stop_names_the_processes_that_start_the_node_again(programs: Programs) -> None:
    store = programs.open()
    done = programs.command("stop")
    assert (done.returncode, done.stderr.split()[-1]) == (1, str(os.getpid()))
    store.put("key", "value")


def test_a_misspelled_folder_is_not_created(programs: Programs) -> None:
    done = programs.command("status", name="dtaa")
    assert done.returncode == 2
    assert "there is no store in" in done.stderr
    assert not os.listdir(programs.root)


def test_a_folder_in_place_of_a_data_directory_gets_a_hint(programs: Programs) -> None:
    programs.open()
    folder = str(programs.root / "data")
    for name, *options in (["recover", "--node-id", "1"], ["inspect"]):
        refused = CliRunner().invoke(cli, [name, folder, *options])
        assert refused.exit_code == 2
        assert f"metastore --dir {folder} {name}" in refused.stderr


@pytest.mark.smoke
def test_a_backup_is_restored_into_another_folder(programs: Programs) -> None:
    programs.open().put("key", "value")
    assert programs.command("backup", "file").returncode == 0
    assert programs.command("restore", "file", name="copy").returncode == 0
    restored = programs.open("copy")
    assert restored.get("key").text == "value"
    # The revision has jumped. JavaScript rounds numbers from 2**53 on, so IDs must be strings.
    queue = restored.queue("mails")
    first_id, second_id = queue.put("first"), queue.put("second")
    with restored.lock("lock") as held, queue.take() as message:
        numbers = held.fencing_token, message.fencing_token, restored.put("key", "").revision
        assert max(numbers) < 2**53 < int(first_id)
        assert message.id == first_id == str(int(first_id))
    assert queue.cancel(second_id)


@pytest.mark.parametrize("step", ["check_backup", "install_state"])
def test_a_failed_restore_removes_only_a_folder_that_it_has_created(
    programs: Programs, monkeypatch: pytest.MonkeyPatch, step: str
) -> None:
    def fail(*_: object) -> None:
        raise OSError("no space left")

    programs.open()
    assert programs.command("backup", "file").returncode == 0
    monkeypatch.setattr(f"metastore.offline.restore.{step}", fail)
    monkeypatch.chdir(programs.root)
    os.mkdir("existing", 0o700)
    for target in ("--dir copy restore", "--dir existing restore", "restore --data-dir node"):
        failed = CliRunner().invoke(cli, [*target.split(), "file", "--node-id", "1"])
        assert "nothing was restored" in failed.stderr
    assert sorted(os.listdir()) == ["data", "existing", "file"]
    assert os.listdir("existing") == []


@pytest.mark.parametrize(
    ("names", "hint"),
    [
        (["store"], "for the store in the folder store, run `metastore --dir store …`"),
        (["store", "old"], "the folders old, store, run `metastore --dir FOLDER …`"),
    ],
)
def test_a_command_without_a_node_names_all_folders_in_the_current_directory(
    programs: Programs, monkeypatch: pytest.MonkeyPatch, names: list[str], hint: str
) -> None:
    for name in names:
        programs.open(name)
    monkeypatch.chdir(programs.root)
    with cli.make_context("metastore", ["status"]) as context:
        context.invoke(cli.callback, **context.params)
        assert hint in folder_hint(context)


@pytest.mark.smoke
def test_a_backup_is_restored_in_place_as_the_error_advises(programs: Programs) -> None:
    with programs.open() as store:
        store.put("key", "old")
        assert programs.command("backup", "file").returncode == 0
        store.put("key", "new")
    programs.command("stop")
    assert "data/node away" in programs.command("restore", "file").stderr
    (programs.folder / "node").rename(programs.folder / "node.old")
    assert programs.command("restore", "file").returncode == 0
    assert programs.open().get("key").text == "old"


def test_no_request_reaches_the_old_store_after_the_folders_are_swapped(programs: Programs) -> None:
    store = programs.open()
    store.put("key", "old")
    assert programs.command("backup", "file").returncode == 0
    assert programs.command("restore", "file", name="copy").returncode == 0
    store.put("key", "new")
    programs.folder.rename(programs.root / "old")
    (programs.root / "copy").rename(programs.folder)
    assert store.get("key", timeout_s=60).text == "old"


@pytest.mark.rocksdb
@pytest.mark.parametrize(("engine", "is_inspected"), [("rocksdb", False), ("memory", True)])
def test_a_running_application_gives_its_settings_to_a_restored_folder(
    programs: Programs, monkeypatch: pytest.MonkeyPatch, engine: str, is_inspected: bool
) -> None:
    monkeypatch.setenv("METASTORE_QUOTA_BYTES", str(7 << 20))
    monkeypatch.setenv("METASTORE_NODE_ID", "5")
    store = programs.open(engine="rocksdb")
    monkeypatch.delenv("METASTORE_NODE_ID")
    monkeypatch.delenv("METASTORE_QUOTA_BYTES")
    store.put("key", "old")
    assert programs.command("backup", "file").returncode == 0
    store.put("key", "new")
    restored = programs.command("restore", "file", "--engine", engine, name="copy")
    assert f"engine {engine}" in restored.stdout
    if is_inspected:
        assert programs.command("get", "key", name="copy").stdout == "old\n"
        assert programs.command("stop", name="copy").returncode == 0
    programs.folder.rename(programs.root / "old")
    (programs.root / "copy").rename(programs.folder)
    eventually("it uses the restored store", lambda: store.get_text("key") == "old")
    (status,) = store.admin.status().values()
    assert (status.engine, status.quota_bytes) == ("rocksdb", 7 << 20)


@pytest.mark.rocksdb
@pytest.mark.parametrize(("flags", "engine"), [((), "rocksdb"), (("--engine=memory",), "memory")])
def test_a_restore_in_place_keeps_the_engine_unless_it_names_another(
    programs: Programs, flags: tuple[str, ...], engine: str
) -> None:
    programs.open(engine="rocksdb").close()
    assert programs.command("backup", "file").returncode == 0
    assert programs.command("stop").returncode == 0
    shutil.rmtree(programs.folder / "node")
    assert programs.command("restore", "file", *flags).returncode == 0
    (status,) = programs.open().admin.status().values()
    assert status.engine == engine


def test_a_token_gives_a_program_its_part_of_the_store(programs: Programs) -> None:
    programs.open()
    assert "METASTORE_ADDRESS" in programs.command("token", "create", "shop").stderr
    programs.open(address=free_address())
    url = programs.command("token", "create", "shop", "--write", "shop/").stdout.strip()
    with metastore.Client(url, timeout_s=30) as client:
        client.put("shop/key", "value")
        with pytest.raises(metastore.PermissionDenied):
            client.put("key", "value")


def test_the_dashboard_opens_on_the_jobs_and_needs_the_credential_in_its_url(
    programs: Programs,
) -> None:
    programs.open()
    url = next_line(programs.start_command(programs.command_line("dashboard")))
    assert url.strip().endswith("/jobs")
    with urllib.request.urlopen(url) as page:
        assert page.status == 200
    with pytest.raises(urllib.error.HTTPError):
        urllib.request.urlopen("/".join(url.split("/")[:3]) + "/dashboard/api/overview")
    secret = url.partition("#")[2].removesuffix("/jobs")

    def read(name: str) -> Any:
        path = "/".join(url.split("/")[:3]) + f"/dashboard/api/{name}"
        request = urllib.request.Request(path, b"{}", {"Authorization": secret})
        with urllib.request.urlopen(request) as reply:
            return json.load(reply)

    shown = read("overview")
    assert shown["nodes"]["1"]["state"] == "leader"
    assert shown["folder"] == programs.folder.name
    assert "1" in read("time_series")["uptimes_s"]
