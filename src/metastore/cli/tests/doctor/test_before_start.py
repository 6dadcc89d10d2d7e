"""The checks before the start of a node: each finding has a severity, a cause and an advice."""

import os
import resource
import socket
from collections.abc import Iterator, Mapping
from datetime import UTC, datetime, timedelta
from pathlib import Path
from types import SimpleNamespace

import psutil
import pytest

from integration.support.certificates import Authority
from metastore.cli.doctor import disk
from metastore.cli.doctor.before_start import check_reachable, check_start
from metastore.cli.doctor.disk import check_disk, filesystem_of
from metastore.health.findings import ERROR, NOTE, WARNING, Finding
from metastore.node.settings.sources import load, parse_flags
from metastore.node.storage.identity import open_data_directory
from metastore.transport.encryption.secret import create_secret_file

NOTHING: Mapping[str, str] = {}


@pytest.fixture(autouse=True)
def _suitable_machine(monkeypatch: pytest.MonkeyPatch) -> None:
    """Makes the results independent of the disk and the limits of the machine."""
    monkeypatch.setattr(resource, "getrlimit", lambda _: (1 << 20, 1 << 20))
    monkeypatch.setattr(psutil, "disk_partitions", lambda all: [])
    monkeypatch.setattr(disk, "SYNC_MS_MAX", 60_000)
    monkeypatch.setattr(disk, "FREE_BYTES_MIN", 0)


@pytest.fixture
def arguments(tmp_path: Path) -> list[str]:
    """Returns the settings of a node that starts without a problem."""
    return ["--node-id=1", f"--data-dir={tmp_path / 'data'}", "--listen=127.0.0.1:0"]


@pytest.fixture
def used_address() -> Iterator[str]:
    with socket.create_server(("127.0.0.1", 0)) as server:
        yield f"tcp://127.0.0.1:{server.getsockname()[1]}"


def test_good_settings_give_no_finding_and_leave_no_file(
    arguments: list[str], tmp_path: Path
) -> None:
    assert [*check_start(parse_flags(arguments), NOTHING)] == []
    assert [*tmp_path.iterdir()] == []


def test_a_variable_without_a_setting_is_a_warning(arguments: list[str]) -> None:
    (found,) = check_start(parse_flags(arguments), {"METASTORE_HEARTBEATS": "1"})
    assert (found.severity, "METASTORE_HEARTBEATS" in found.text) == (WARNING, True)


def test_every_port_in_use_is_an_error(arguments: list[str], used_address: str) -> None:
    with socket.create_server(("127.0.0.1", 0)) as other:
        used = [f"--listen={used_address}+0+0+0", f"--etcd=127.0.0.1:{other.getsockname()[1]}"]
        found = [*check_start(parse_flags([*arguments, *used]), NOTHING)]
    assert [finding.severity for finding in found] == [ERROR, ERROR]
    assert used_address in found[0].text
    assert "choose another port" in found[0].advice


def test_the_ports_of_a_running_node_are_not_reported(
    arguments: list[str], used_address: str, tmp_path: Path
) -> None:
    settings = load([*arguments, f"--listen={used_address}+0+0+0"], NOTHING)
    directory = open_data_directory(settings.data_dir, settings.cluster_id, 1, "memory")
    try:
        (found,) = check_start(parse_flags([*arguments, f"--listen={used_address}+0+0+0"]), NOTHING)
    finally:
        directory.close()
    assert (found.severity, found.text.startswith("a node is running in")) == (NOTE, True)


def test_a_directory_of_another_node_is_an_error(arguments: list[str]) -> None:
    settings = load(arguments, NOTHING)
    open_data_directory(settings.data_dir, settings.cluster_id, 1, "memory").close()
    (found,) = check_start(parse_flags([*arguments, "--node-id=2"]), NOTHING)
    assert found == Finding(
        ERROR,
        f"{settings.data_dir} belongs to node_id 1, but the settings specify 2",
        "correct node_id, or choose another data_dir",
    )


def test_a_node_id_that_the_cluster_has_chosen_is_no_error(tmp_path: Path) -> None:
    arguments = [f"--data-dir={tmp_path}", "--listen=127.0.0.1:0", "--join=127.0.0.1:1"]
    arguments.append("--address=127.0.0.1:7005")
    open_data_directory(tmp_path, load(arguments, NOTHING).cluster_id, 4, "memory").close()
    found = check_start(parse_flags(arguments), NOTHING)
    assert [finding for finding in found if finding.severity == ERROR] == []


def test_a_secret_file_that_others_can_read_is_an_error(
    arguments: list[str], tmp_path: Path
) -> None:
    create_secret_file(tmp_path / "secret")
    secured = [f"--secret-file={tmp_path}/secret"]
    assert [*check_start(parse_flags([*arguments, *secured]), NOTHING)] == []
    (tmp_path / "secret").chmod(0o644)
    (found,) = check_start(parse_flags([*arguments, *secured]), NOTHING)
    assert (found.severity, "run `chmod 600" in found.text) == (ERROR, True)


@pytest.mark.parametrize("socket_name", ["etcd", "metrics"])
@pytest.mark.parametrize(
    ("days", "severities"), [(400, []), (20, [WARNING]), (-2, [ERROR])], ids=str
)
def test_the_end_of_a_certificate_is_reported_a_month_before(
    arguments: list[str], tmp_path: Path, days: int, severities: list[str], socket_name: str
) -> None:
    end = datetime.now(UTC) + timedelta(days=days)
    certificate, key = Authority(tmp_path).issue(tmp_path, "node", end=end)
    key.chmod(0o600)
    files = [f"--{socket_name}-cert-file={certificate}", f"--{socket_name}-key-file={key}"]
    found = [*check_start(parse_flags([*arguments, *files]), NOTHING)]
    assert [finding.severity for finding in found] == severities
    key.chmod(0o644)
    found = [*check_start(parse_flags([*arguments, *files]), NOTHING)]
    assert found[0].advice == f"run `chmod 600 {key}`"


def test_a_certificate_with_the_key_of_another_one_is_an_error(
    arguments: list[str], tmp_path: Path
) -> None:
    authority = Authority(tmp_path)
    certificate, _ = authority.issue(tmp_path, "a")
    _, other_key = authority.issue(tmp_path, "b")
    files = [f"--etcd-cert-file={certificate}", f"--etcd-key-file={other_key}"]
    (found,) = check_start(parse_flags([*arguments, *files]), NOTHING)
    assert (found.severity, found.advice) == (
        ERROR,
        "specify a matching certificate and key, both in PEM format",
    )


def test_a_low_limit_of_open_files_is_a_warning(
    arguments: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(resource, "getrlimit", lambda _: (1024, 4096))
    (found,) = check_start(parse_flags(arguments), NOTHING)
    assert (found.severity, "limit is 4096" in found.text) == (WARNING, True)
    assert [*check_start(parse_flags([*arguments, "--connections-max=3000"]), NOTHING)] == []


def test_members_that_only_this_machine_reaches_and_unknown_hosts_are_reported(
    tmp_path: Path,
) -> None:

    settings = load(
        [
            *("--node-id=1", f"--data-dir={tmp_path}", "--insecure"),
            "--members=127.0.0.1,192.0.2.1,unknown.invalid",
        ],
        NOTHING,
    )
    local, unknown = check_reachable(settings)
    assert local.text.startswith("only this machine can reach node 1, but")
    assert unknown.text == "this machine cannot resolve 'unknown.invalid', the host of node 3"


def test_an_advertised_address_of_another_machine_is_a_note(arguments: list[str]) -> None:
    advertised = ["--address=192.0.2.1", "--insecure"]
    insecure, address = check_start(parse_flags([*arguments, *advertised]), NOTHING)
    assert (insecure.severity, address.severity) == (NOTE, NOTE)
    assert address.text == "this node advertises 192.0.2.1, which is not an address of this machine"


def test_an_anonymous_gateway_is_a_warning_even_without_a_secret(arguments: list[str]) -> None:
    gateway = ["--etcd=127.0.0.1:0", "--etcd-insecure-anonymous"]
    (finding,) = check_start(parse_flags([*arguments, *gateway]), NOTHING)
    assert finding.severity == WARNING
    assert "serves unauthenticated clients" in finding.text


# --- the disk


def test_a_nearly_full_and_a_slow_disk_are_warnings(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(disk, "SYNC_MS_MAX", 0)
    monkeypatch.setattr(disk, "FREE_BYTES_MIN", 1 << 62)
    full, slow = check_disk(tmp_path / "not" / "there")
    assert (full.severity, " MiB left" in full.text) == (WARNING, True)
    assert (slow.severity, " ms per sync" in slow.text) == (WARNING, True)


def test_a_disk_without_working_syncs_is_an_error(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(_: int) -> None:
        raise OSError(5, "Input/output error")

    monkeypatch.setattr(os, "fsync", fail)
    (found,) = check_disk(tmp_path)
    assert (found.severity, found.text.endswith("Input/output error")) == (ERROR, True)


def test_a_file_in_place_of_the_directory_is_an_error(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    (found,) = check_disk(tmp_path / "file" / "data")
    assert (found.severity, found.text) == (ERROR, f"{tmp_path / 'file'} is not a directory")


def test_the_file_system_is_found_among_the_real_mounts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.undo()
    assert filesystem_of(Path("/dev")) in ("devtmpfs", "tmpfs", "devfs")


@pytest.mark.parametrize(
    ("kind", "words"),
    [
        ("ext4", ""),
        ("tmpfs", "is in memory (tmpfs)"),
        ("overlay", "deleted with the container"),
        ("nfs4", "is on a network file system (nfs4)"),
    ],
)
def test_file_systems_that_lose_data_are_reported(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, kind: str, words: str
) -> None:
    folder = tmp_path / "with space"
    folder.mkdir()
    mounts = [
        SimpleNamespace(mountpoint="/", fstype="xfs"),
        SimpleNamespace(mountpoint=str(folder), fstype=kind),
    ]
    monkeypatch.setattr(psutil, "disk_partitions", lambda all: mounts)
    assert filesystem_of(tmp_path) == "xfs"
    found = [*check_disk(folder / "data")]
    assert len(found) == bool(words)
    assert all(words in finding.text for finding in found)
