"""A real etcd can restore snapshots that etcdctl saved from MetaStore, and MetaStore can restore
snapshots of a real etcd.
"""

import subprocess
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import pytest

from integration.etcd.etcd_starts import post
from integration.support.etcd_process import EtcdProcess
from integration.support.etcd_tools import BINARIES, all_keys, ask, done, run

LEASE = "5ca1ab1e"
TTL_S = 3600


@pytest.fixture
def etcds(tmp_path: Path) -> Iterator[list[EtcdProcess]]:
    """Returns a list. The processes that a test adds to it are stopped after the test."""
    started: list[EtcdProcess] = []
    yield started
    for process in started:
        process.stop()


def fill(endpoint: str) -> None:
    """Writes revisions with one change and with several changes, deletions, a lease and a large
    value. Compacts a part of the history.
    """
    to = ("etcdctl", "--endpoints", endpoint)
    for number in range(8):
        done(*to, "put", f"key/{number % 5}", f"value {number}")
    done(*to, "txn", text="\nput z 1\nput a 1\ndel key/3\n\n\n")
    # etcdctl cannot set the id of a lease.
    post(endpoint, "/v3/lease/grant", {"ID": int(LEASE, 16), "TTL": TTL_S})
    done(*to, "put", "leased", "by a lease", f"--lease={LEASE}")
    done(*to, "put", "large", text="x" * 1_000_000)
    done(*to, "del", "a")
    done(*to, "compact", "5")
    done(*to, "put", "a", "again")
    done(*to, "put", "key/1", "newest")


def history(endpoint: str, first: int) -> str:
    """Returns all events from this revision on, as etcdctl prints them."""
    command = [str(BINARIES / "etcdctl"), "--endpoints", endpoint]
    command += ["watch", "", "--prefix", f"--rev={first}"]
    last = "key/1\nnewest\n"
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as watch:
        assert watch.stdout is not None
        seen = ""
        while not seen.endswith(last):
            line = watch.stdout.readline()
            assert line, seen
            seen += line
        watch.kill()
    return seen


def same_contents(ours: str, other: str, *, revisions: Sequence[int]) -> None:
    assert all_keys(ours) == all_keys(other)
    for revision in revisions:
        assert all_keys(ours, f"--rev={revision}") == all_keys(other, f"--rev={revision}")
    compacted = run("etcdctl", "--endpoints", ours, "get", "a", "--rev=4")
    assert "required revision has been compacted" in compacted.stderr
    assert history(ours, 5) == history(other, 5)
    for endpoint in (ours, other):
        lease = ask(endpoint, "lease", "timetolive", LEASE, "--keys")
        assert (lease["granted-ttl"], lease["keys"]) == (TTL_S, ["bGVhc2Vk"])


@pytest.mark.long
@pytest.mark.parametrize("engine", ["memory", "rocksdb"])
def test_a_real_etcd_can_restore_and_serve_a_snapshot_of_metastore(
    tmp_path: Path,
    make_gateways: Any,
    etcds: list[EtcdProcess],
    engine: str,
) -> None:
    cluster = make_gateways(1)
    cluster.start_with_gateways()
    (endpoint,) = cluster.etcd_endpoints
    fill(endpoint)
    file = tmp_path / "snapshot"
    done("etcdctl", "--endpoints", endpoint, "snapshot", "save", file)
    newest = ask(endpoint, "get", "key/1")["header"]["revision"]
    for program in ("etcdctl", "etcdutl"):
        status = done(program, "snapshot", "status", file, "-w", "fields")
        assert f'"Revision" : {newest}\n' in status
    restored = tmp_path / "etcd-of-ours"
    restored.mkdir()
    done("etcdutl", "snapshot", "restore", file, "--data-dir", restored / "etcd")
    etcds.append(EtcdProcess(restored))
    other = f"http://127.0.0.1:{etcds[0].port}"
    same_contents(endpoint, other, revisions=(5, 8, newest - 2))
    # Later changes have the same effect in both systems.
    for one in (endpoint, other):
        done("etcdctl", "--endpoints", one, "put", "key/1", "after")
        done("etcdctl", "--endpoints", one, "compact", str(newest))
        done("etcdctl", "--endpoints", one, "lease", "revoke", LEASE)
    assert all_keys(endpoint) == all_keys(other)
    done("etcdctl", "--endpoints", other, "defrag")
    done("etcdctl", "--endpoints", other, "snapshot", "save", tmp_path / "again")
    done("etcdutl", "snapshot", "status", tmp_path / "again")


@pytest.mark.long
@pytest.mark.parametrize("engine", ["memory", "rocksdb"])
def test_metastore_can_restore_and_serve_a_snapshot_of_a_real_etcd(
    tmp_path: Path,
    make_gateways: Any,
    etcds: list[EtcdProcess],
    engine: str,
) -> None:
    etcds.append(EtcdProcess(tmp_path))
    other = f"http://127.0.0.1:{etcds[0].port}"
    fill(other)
    file = tmp_path / "snapshot"
    done("etcdctl", "--endpoints", other, "snapshot", "save", file)
    assert "from etcd" in done("metastore", "inspect", "--verify", file)
    cluster = make_gateways(1)
    done(
        "metastore", "restore", file, "--data-dir", cluster.data_dir(1), "--node-id", 1,
        "--cluster-id", cluster.folder.name, "--engine", engine,
    )  # fmt: skip
    cluster.start_with_gateways()
    (endpoint,) = cluster.etcd_endpoints
    newest = ask(other, "get", "key/1")["header"]["revision"]
    same_contents(endpoint, other, revisions=(5, 8, newest - 2))
    put = ask(endpoint, "put", "key/1", "after")
    assert put["header"]["revision"] == newest + 1


@pytest.mark.long
def test_snapshots_between_etcd_and_metastore_keep_users_passwords_and_permissions(
    tmp_path: Path, make_gateways: Any, etcds: list[EtcdProcess]
) -> None:
    # etcdctl allows 2 s for a login, which the default cost can exceed on a busy machine.
    etcds.append(EtcdProcess(tmp_path, ("--bcrypt-cost", "4")))
    other = f"http://127.0.0.1:{etcds[0].port}"
    to = ("etcdctl", "--endpoints", other)
    done(*to, "put", "secret", "of root")
    done(*to, "put", "open/door", "of ann")
    for user in ("root:pass", "ann:word"):
        done(*to, "user", "add", user)
    done(*to, "user", "grant-role", "root", "root")
    done(*to, "role", "add", "reader")
    done(*to, "role", "grant-permission", "reader", "read", "open/", "--prefix")
    done(*to, "user", "grant-role", "ann", "reader")
    done(*to, "auth", "enable")
    file = tmp_path / "snapshot"
    done(*to, "--user", "root:pass", "snapshot", "save", file)
    cluster = make_gateways(1)
    done(
        "metastore", "restore", file, "--data-dir", cluster.data_dir(1), "--node-id", 1,
        "--cluster-id", cluster.folder.name,
    )  # fmt: skip
    cluster.start_with_gateways()
    (endpoint,) = cluster.etcd_endpoints
    check_users(endpoint)
    back = tmp_path / "back"
    unnamed = run(
        "etcdctl", "--endpoints", endpoint, "--user", "ann:word", "snapshot", "save", back
    )
    assert "permission denied" in unnamed.stderr
    done("etcdctl", "--endpoints", endpoint, "--user", "root:pass", "snapshot", "save", back)
    restored = tmp_path / "etcd-of-ours"
    restored.mkdir()
    done("etcdutl", "snapshot", "restore", back, "--data-dir", restored / "etcd")
    etcds.append(EtcdProcess(restored))
    check_users(f"http://127.0.0.1:{etcds[1].port}")


def check_users(endpoint: str) -> None:
    to = ("etcdctl", "--endpoints", endpoint)
    assert "user name is empty" in run(*to, "get", "secret").stderr
    assert "authentication failed" in run(*to, "--user", "ann:pass", "get", "open/door").stderr
    assert "permission denied" in run(*to, "--user", "ann:word", "get", "secret").stderr
    assert done(*to, "--user", "ann:word", "get", "open/door") == "open/door\nof ann\n"
    assert done(*to, "--user", "root:pass", "get", "secret") == "secret\nof root\n"
    assert "reader" in done(*to, "--user", "root:pass", "user", "get", "ann")


def test_restoring_a_damaged_etcd_snapshot_fails_without_creating_a_data_directory(
    tmp_path: Path, etcds: list[EtcdProcess]
) -> None:
    etcds.append(EtcdProcess(tmp_path))
    other = f"http://127.0.0.1:{etcds[0].port}"
    done("etcdctl", "--endpoints", other, "put", "a", "b")
    file = tmp_path / "snapshot"
    done("etcdctl", "--endpoints", other, "snapshot", "save", file)
    sound = bytearray(file.read_bytes())
    sound[len(sound) // 2] ^= 1
    file.write_bytes(sound)
    refused = run(
        "metastore", "restore", file, "--data-dir", tmp_path / "new", "--node-id", 1,
        "--cluster-id", "new",
    )  # fmt: skip
    assert refused.returncode == 1
    assert "nothing was restored" in refused.stderr
    assert not (tmp_path / "new").exists()
    assert run("metastore", "inspect", "--verify", file).returncode == 1
