"""The commands of the offline tools: what they print, and the exit codes."""

import json
import os
import socket
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from metastore.cli.exit_codes import ExitCode
from metastore.cli.main import cli
from metastore.cli.offline.inspection import lines_of
from metastore.client.tests.stored_backups import write_backup
from metastore.node.tests.data_directories import make_directory


def run(*arguments: object) -> Result:
    return CliRunner().invoke(cli, [str(argument) for argument in arguments])


@pytest.fixture
def backup(tmp_path: Path) -> Path:
    """Returns a backup of a store with two keys."""
    write_backup(tmp_path / "backup")
    return tmp_path / "backup"


def restore(backup: Path, path: Path, *more: object) -> Result:
    new = ("--cluster-id", "new", "--node-id", 1)
    return run("restore", backup, "--data-dir", path, *new, *more)


def test_a_restored_backup_can_be_verified_and_inspected(backup: Path, tmp_path: Path) -> None:
    made = restore(backup, tmp_path / "data", "--members", "1,2")
    assert made.exit_code == 0, made.output
    assert "node 1 of cluster 'new', engine memory, 2 keys, revision 3" in made.stdout
    assert "start it with --cluster-id new --engine memory" in made.stdout
    intact = run("inspect", "--verify", tmp_path / "data", "--cluster-id", "new", "--node-id", 1)
    assert intact.exit_code == 0, intact.output
    assert all(line.startswith("ok ") for line in intact.stdout.splitlines())
    as_json = run("inspect", "--verify", tmp_path / "data", "--output", "json")
    parts = [json.loads(line) for line in as_json.stdout.splitlines()]
    assert {tuple(part) for part in parts} == {("verdict", "part", "message")}
    shown = run("inspect", tmp_path / "data", "--keys")
    assert shown.exit_code == 0
    assert "key 'a' = '1' (created 2, changed 2, version 1)" in shown.stdout
    assert "voters [1, 2]" in shown.stdout
    assert "member: node_id 2, role voter, state member" in shown.stdout
    assert "removed: node_ids [7]" in shown.stdout


def test_restore_warns_if_the_node_will_start_without_a_secret(
    backup: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert "no secret is set" in restore(backup, tmp_path / "open").stderr
    assert run("secret", "create", tmp_path / "secret").exit_code == 0
    monkeypatch.setenv("METASTORE_SECRET_FILE", str(tmp_path / "secret"))
    guarded = restore(backup, tmp_path / "guarded")
    assert (guarded.exit_code, guarded.stderr) == (0, "")


def test_restore_names_the_members_of_the_new_cluster(backup: Path, tmp_path: Path) -> None:
    alone = restore(backup, tmp_path / "alone")
    assert "node 1 is the only member; for a larger cluster, start the other" in alone.stdout
    several = restore(backup, tmp_path / "several", "--members", "1,2")
    assert "the members are 1, 2; restore each with the same file and members" in several.stdout


def test_inspect_prints_one_json_object_per_line(backup: Path, tmp_path: Path) -> None:
    restore(backup, tmp_path / "data")
    shown = run("inspect", tmp_path / "data", "-o", "json", "--keys")
    kinds = [json.loads(line)["kind"] for line in shown.stdout.splitlines()]
    assert kinds[0] == "identity"
    assert kinds.count("key") == 2


def test_inspect_abbreviates_no_value_in_json(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("metastore.offline.inspection.BYTES_SHOWN_MAX", 1)
    path = make_directory(tmp_path, "memory")
    assert "(3 bytes)" in run("inspect", path, "--keys").stdout
    assert " bytes)" not in run("inspect", path, "--keys", "-o", "json").stdout


def test_restore_accepts_members_with_addresses_and_roles(backup: Path, tmp_path: Path) -> None:
    made = restore(backup, tmp_path / "data", "--members", "a,4=127.0.0.1:8001/learner")
    assert made.exit_code == 0, made.output
    shown = run("inspect", tmp_path / "data").stdout
    assert "learners [4]" in shown
    assert "node_id 4, role learner, state member, peer tcp://127.0.0.1:8001" in shown


@pytest.mark.rocksdb
def test_restore_reads_the_settings_of_serve(
    backup: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    data, file = tmp_path / "data", tmp_path / "settings.toml"
    file.write_text(
        f'data_dir = "{data}"\ncluster_id = "old"\naddress = "127.0.0.1:8011"\n'
        'members = ["127.0.0.1:8001", "127.0.0.1:8011"]\nengine = "memory"'
    )
    monkeypatch.setenv("METASTORE_ENGINE", "rocksdb")
    made = run("restore", backup, "--config", file, "--cluster-id", "new")
    assert made.stdout.startswith(f"{data}: node 2 of cluster 'new'"), made.output
    assert "node 2 is the only member" in made.stdout
    assert "engine rocksdb" in run("inspect", data).stdout
    monkeypatch.setenv("METASTORE_ENGINE", "sqlite")
    refused = restore(backup, tmp_path / "other")
    assert (refused.exit_code, "environment: engine" in refused.stderr) == (2, True)


def test_restore_takes_the_flags_of_etcdutl(
    backup: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    flags = (
        "--name=a --initial-cluster=a=https://a:2380,b=https://b:2380 --initial-cluster-token=t "
        "--wal-dir=w --skip-hash-check=true --bump-revision=7 --mark-compacted "
        "--initial-memory-map-size=1"
    )
    wrong = run("restore", backup, *flags.split(), "--initial-advertise-peer-urls=https://b:2380")
    assert (wrong.exit_code, (tmp_path / "a.etcd").exists()) == (2, False)
    made = run("restore", backup, *flags.split(), "--initial-advertise-peer-urls=https://a:2380")
    assert made.stdout.startswith("a.etcd: "), made.output
    assert "revision 10; start it with `metastore etcd --name a`" in made.stdout


def test_restore_does_not_guess_which_server_will_run_a_backup(
    backup: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    refused = run("restore", backup, "--data-dir", tmp_path / "data")
    assert refused.exit_code == 2
    assert "--node-id" in refused.stderr
    assert "--name" in refused.stderr
    assert not (tmp_path / "data").exists()
    monkeypatch.setenv("METASTORE_NODE_ID", "1")
    assert run("restore", backup, "--data-dir", tmp_path / "data").exit_code == 0


@pytest.mark.parametrize(
    "flags", ["--name default", "--skip-hash-check", "--bump-revision 9 --mark-compacted"]
)
def test_any_flag_of_etcdutl_restores_a_backup_for_etcd(
    backup: Path, tmp_path: Path, flags: str
) -> None:
    made = run("restore", backup, "--data-dir", tmp_path / "data", *flags.split())
    assert "metastore etcd --name default" in made.stdout, made.output


def test_restore_refuses_the_id_of_a_removed_node(backup: Path, tmp_path: Path) -> None:
    refused = restore(backup, tmp_path / "data", "--members", "1,7")
    assert refused.exit_code == 1
    assert "node 7 was removed" in refused.stderr


@pytest.mark.parametrize(
    "more",
    [
        ("--members", "a/boss"),
        ("--members", "1=a:1+2"),
        ("--bump-revision", "0"),
        ("--engine", "sqlite"),
        ("--node-id", "0"),
        ("--name", "a"),
        ("--mark-compacted", "--skip-hash-check"),
    ],
)
def test_wrong_usage_of_restore_exits_with_2_and_creates_no_directory(
    backup: Path, tmp_path: Path, more: tuple[str, str]
) -> None:
    assert restore(backup, tmp_path / "data", *more).exit_code == 2
    assert not (tmp_path / "data").exists()


def test_a_refused_restore_exits_with_1_and_a_one_line_error(backup: Path, tmp_path: Path) -> None:
    for path in (tmp_path, tmp_path / "data"):
        restore(backup, tmp_path / "data")
        refused = restore(backup, path)
        assert refused.exit_code == 1
        assert len(refused.stderr.splitlines()) == 1
        assert "nothing was restored" in refused.stderr


def test_restore_refuses_a_damaged_backup_and_verify_reports_the_damage(
    backup: Path, tmp_path: Path
) -> None:
    backup.write_bytes(backup.read_bytes()[:-3])
    assert restore(backup, tmp_path / "data").exit_code == 1
    found = run("inspect", "--verify", backup)
    assert found.exit_code == 1
    assert f"unexpected end of file at byte {backup.stat().st_size}" in found.stdout


@pytest.mark.linux  # /proc/self/mem
def test_an_unreadable_file_causes_exit_code_3_and_is_not_reported_as_damaged(
    backup: Path, tmp_path: Path
) -> None:
    restore(backup, tmp_path / "data")
    for file in (backup, *(tmp_path / "data" / "wal").iterdir()):
        file.unlink()
        file.symlink_to("/proc/self/mem")  # every read fails, for root as well
    for done in (
        run("inspect", "--verify", backup),
        run("inspect", "--verify", tmp_path / "data"),
        run("inspect", tmp_path / "data"),
        run("convert", backup, tmp_path / "made"),
        restore(backup, tmp_path / "made"),
    ):
        assert done.exit_code == 3, done.output
        assert "damaged" not in done.output
    assert not (tmp_path / "made").exists()


def test_verify_and_inspect_exit_with_1_for_wrong_data_and_with_3_for_data_in_use(
    backup: Path, tmp_path: Path
) -> None:
    restore(backup, tmp_path / "data")
    assert run("inspect", "--verify", tmp_path / "data", "--node-id", 2).exit_code == 1
    assert run("inspect", "--verify", tmp_path).exit_code == 1
    assert run("inspect", tmp_path).exit_code == 1
    import fcntl

    with (tmp_path / "data" / "lock").open("rb") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        for options in ([], ["--verify"]):
            refused = run("inspect", tmp_path / "data", *options)
            assert refused.exit_code == 3
            assert "stop that node first" in refused.stderr


def test_inspect_refuses_options_that_would_have_no_effect(backup: Path, tmp_path: Path) -> None:
    assert run("inspect", backup, "--keys").exit_code == 2
    assert run("inspect", tmp_path, "--verify", "--from", 3).exit_code == 2
    assert "require --verify" in run("inspect", tmp_path, "--node-id", 1).stderr


def test_recover_reports_a_recovered_node_even_if_a_later_step_fails(
    backup: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    from metastore.engines.contract import StorageFailed

    def fail(*_: object) -> None:
        raise StorageFailed("No space left on device")

    path = tmp_path / "data"
    restore(backup, path, "--members", "1,2")
    monkeypatch.setattr("metastore.engines.memory.wal.WriteAheadLog.append", fail)
    done = run("recover", path, "--node-id", 1, "--yes")
    assert done.exit_code == 1
    last = done.stderr.splitlines()[-1]
    assert last.startswith("metastore: node 1 WAS recovered")
    assert "No space left on device" in last
    assert "voters [1]" in run("inspect", path).stdout


def test_recover_needs_a_confirmation_and_makes_the_node_the_only_member(
    backup: Path, tmp_path: Path
) -> None:
    path = tmp_path / "data"
    restore(backup, path, "--members", "1,2,3")
    asked = run("recover", path, "--node-id", 1)  # without any input
    assert asked.exit_code == 1
    assert "its log ends at index 10 of term 3" in asked.stdout
    assert "node 3 () could not be contacted" in asked.stdout
    assert asked.stderr.splitlines()[-1] == "metastore: nothing was changed: not confirmed"
    assert "voters [1, 2, 3]" in run("inspect", path).stdout
    done = run("recover", path, "--node-id", 1, "--yes")
    assert done.exit_code == 0, done.output
    last = done.stdout.splitlines()[-1]
    assert last.startswith(f"{path}: node 1 is the only member, 2 keys, revision 3")
    shown = run("inspect", path, "--keys").stdout
    assert "removed: node_ids [2, 3, 7]" in shown
    assert "key 'a' = '1'" in shown
    again = run("recover", path, "--node-id", 1, "--yes")
    assert again.exit_code == 1
    assert "start it normally" in again.stderr


@pytest.mark.extended
def test_recover_hides_its_progress_bar_while_it_asks(backup: Path, tmp_path: Path) -> None:
    restore(backup, tmp_path / "data", "--members", "1,2")
    command = [sys.executable, "-m", "metastore", "recover", f"{tmp_path}/data", "--node-id=1"]
    environment = os.environ | {"TERM": "xterm"}
    controller, device = os.openpty()
    shown = b""
    with (
        subprocess.Popen(
            command, stdin=device, stdout=device, stderr=device, env=environment
        ) as process,
        open(controller, "r+b", 0) as terminal,
    ):
        os.close(device)
        terminal.write(b"y\n")
        with suppress(OSError):  # the process has closed the terminal
            while piece := terminal.read(1 << 16):
                shown += piece
        assert process.wait() == 0
    before, prompt, _ = shown.partition(b"Continue? [y/N]")
    assert prompt
    assert b"\x1b[?25h" in before  # the bar shows the cursor again when it stops


def test_recover_is_refused_while_a_process_listens_at_another_voters_address(
    backup: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    from metastore.offline import liveness

    monkeypatch.setattr(liveness, "TIMEOUT_S", 0.2)
    path = tmp_path / "data"
    with socket.create_server(("127.0.0.1", 0)) as server:
        restore(backup, path, "--members", f"1,127.0.0.1:{server.getsockname()[1] - 1}")
        refused = run("recover", path, "--node-id", 1, "--yes")
        assert refused.exit_code == 1
        assert "still running (2)" in refused.stderr
        assert run("recover", path, "--node-id", 1, "--yes", "--force").exit_code == 0


def test_recover_refuses_the_directory_of_another_node_and_a_directory_in_use(
    backup: Path, tmp_path: Path
) -> None:
    import fcntl

    path = tmp_path / "data"
    restore(backup, path, "--members", "1,2")
    assert "directory of node 1" in run("recover", path, "--node-id", 2, "--yes").stderr
    with (path / "lock").open("rb") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        assert run("recover", path, "--node-id", 1, "--yes").exit_code == 3
    assert run("recover", path).exit_code == 2


def test_backup_exits_with_3_if_no_node_is_reachable(tmp_path: Path, unused_address: str) -> None:
    for more in ((), ("--local",)):
        found = run(
            "--endpoints", unused_address, "--timeout", "0.2", "backup", tmp_path / "file", *more
        )
        assert found.exit_code == 3
        assert unused_address in found.stderr
    assert list(tmp_path.iterdir()) == []


def test_inspect_prints_a_log_entry_and_its_requests_on_separate_lines() -> None:
    entry = {"index": 4, "term": 2, "type": "normal", "bytes": 9, "is_committed": False}
    assert list(lines_of("entry", entry | {"requests": [["put 'a' = '1'", "delete 'b'"]]})) == [
        "entry 4 of term 2: normal, 9 bytes, not known to be committed",
        "    put 'a' = '1'; delete 'b'",
    ]


def test_commands_for_etcd_snapshots_name_the_extra_if_protobuf_is_missing(
    backup: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    snapshot = tmp_path / "etcd.db"
    assert run("convert", backup, snapshot).exit_code == 0
    monkeypatch.setitem(sys.modules, "google.protobuf", None)
    for failed in (
        run("convert", backup, tmp_path / "other.db"),
        run("inspect", "--verify", snapshot),
        restore(snapshot, tmp_path / "data", "--members", "1"),
    ):
        assert failed.exit_code == ExitCode.UNAVAILABLE
        assert "pip install 'metastore-raft[etcd]'" in failed.stderr
    assert not (tmp_path / "data").exists()
    assert restore(backup, tmp_path / "data", "--members", "1").exit_code == 0
