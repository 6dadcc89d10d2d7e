"""Containers with their own networks, processes and mount paths share a folder."""

import itertools
import logging
import os
import random
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

import pytest
import yaml

from integration import ROOT
from integration.support.opened_folders import other_release
from integration.support.shared_volumes import Container, Volume, sees_across_pid_namespaces
from metastore.embedded.spawning import LAUNCHER
from metastore.testing.waiting import eventually

pytestmark = pytest.mark.linux


def has_node(container: Container) -> bool:
    return any(LAUNCHER in one.cmdline() for one in container.processes() if one.is_running())


def doctor(volume: Volume) -> str:
    command = [sys.executable, "-m", "metastore", "--dir", str(volume.path), "doctor"]
    return subprocess.run(command, capture_output=True, text=True).stdout


def has_silent_holder(volume: Volume) -> bool:
    return "has been silent" in doctor(volume)


def test_a_paused_container_keeps_its_lock_while_the_node_moves(volume: Volume) -> None:
    host, other, paused = volume.start().open(), volume.start().open(), volume.start().open()
    assert paused.run("lock = store.lock('job', ttl_s=2).acquire()", "lock.is_held") is True
    paused.pause()
    eventually("the lease is overdue", lambda: has_silent_holder(volume), 60)
    host.kill()
    assert other.run("store.get('key', timeout_s=60)") is None  # waits for the new node
    assert other.run("bool(store.lock('job').acquire(timeout_s=3))") is False
    eventually("the new node has found the lease overdue", lambda: has_silent_holder(volume), 60)
    paused.resume()
    assert paused.run("lock.check()") is None


def test_another_container_takes_over_and_keeps_its_locks(volume: Volume) -> None:
    first, second = volume.start().open(), volume.start().open()
    assert (
        first.run("store.put('key', 'value')", "bool(store.lock('lost', ttl_s=2).acquire())")
        is True
    )
    assert second.run("lock = store.lock('kept', ttl_s=60).acquire()", "lock.is_held") is True
    assert has_node(first)
    first.kill()
    assert second.run("store.get('key').text") == "value"
    # Nobody has seen the death of the first container, so its lock ends with the time to live.
    assert second.run("bool(store.lock('lost').acquire(timeout_s=60))") is True
    assert volume.start().open().run("bool(store.lock('kept').acquire(timeout_s=0))") is False
    assert second.run("lock.check()") is None


def test_a_container_takes_over_without_the_settings_file_of_another_one(volume: Volume) -> None:
    (own := volume.root / "own").mkdir()
    (own / "settings.toml").write_text('cluster_id = "shop"')  # the data needs this setting
    command, variables = [*volume.interpreter, "data"], {"METASTORE_CONFIG": "own/settings.toml"}
    first = volume.start(command, mounted={"data": volume.path, "own": own}, variables=variables)
    assert first.open().run("store.counter('n').add()") == 1
    second = volume.start().open()
    first.kill()
    assert second.run("store.counter('n').add()") == 2
    second.kill()
    assert "a readable file" in volume.start(variables=variables).run("metastore.open(folder)")


@pytest.mark.skipif(not sees_across_pid_namespaces(), reason="needs Linux 6.5")
def test_a_dead_container_loses_its_locks_at_once_and_a_paused_one_does_not(volume: Volume) -> None:
    host, dead, paused = volume.start().open(), volume.start().open(), volume.start().open()
    assert dead.run("bool(store.lock('dead', ttl_s=3600).acquire())") is True
    assert paused.run("bool(store.lock('paused', ttl_s=3600).acquire())") is True
    paused.pause()
    dead.kill()
    assert host.run("bool(store.lock('dead').acquire(timeout_s=30))") is True
    assert host.run("bool(store.lock('paused').acquire(timeout_s=0))") is False


def test_a_container_with_a_newer_installation_takes_over(volume: Volume) -> None:
    old = volume.start().open()
    assert old.run("lock = store.lock('job', ttl_s=60).acquire()", "lock.is_held") is True
    other_release(volume.root / "new", "99.0")
    new = volume.start(
        mounted={"data": volume.path, "only-here": volume.root / "new"},
        variables={"PYTHONPATH": "/mnt/only-here"},
        command=[*volume.interpreter, "/mnt/data"],
    ).open()
    assert old.run("store.counter('n').add()") == 1
    assert old.run("store.admin.status()[1].version") == "99.0"
    assert old.run("lock.check()") is None
    assert has_node(new)
    assert not has_node(old)


def test_the_node_moves_to_the_container_that_has_its_address(volume: Volume) -> None:
    variables = {"METASTORE_ADDRESS": "192.0.2.1", "METASTORE_LISTEN": "0.0.0.0"}
    worker, other, web = volume.start(variables=variables).open(), volume.start(), volume.start()
    other.open()
    assert has_node(worker)  # as behind NAT
    assert web.run("os.system('ip address add 192.0.2.1/32 dev lo')") == 0
    web.open()
    assert worker.run("store.counter('n').add()") == 1
    assert has_node(web)


@pytest.mark.extended
@pytest.mark.parametrize(
    ("variable", "finding"),
    [("METASTORE_METRICS", "it serves no metrics"), ("METASTORE_ETCD", "gateway has exited")],
)
def test_the_store_outlives_the_container_with_an_optional_address(
    volume: Volume, variable: str, finding: str
) -> None:
    def start_web() -> Container:
        web = volume.start(variables={variable: "http://192.0.2.1:7005"} | insecure)
        assert web.run("os.system('ip address add 192.0.2.1/32 dev lo')") == 0
        return web.open()

    insecure = {"METASTORE_INSECURE_PLAINTEXT": "true"}
    web, worker = start_web(), volume.start().open()
    web.kill()
    assert worker.run("store.counter('n').add()") == 1
    eventually("doctor warns", lambda: finding in doctor(volume), 60)
    web = start_web()
    assert worker.run("store.counter('n').add()") == 2
    assert has_node(web)


def test_open_names_the_cause_and_leaves_the_lock_while_the_node_is_paused(volume: Volume) -> None:
    host, other = volume.start().open(), volume.start()
    host.pause()
    shorten = "from metastore.embedded import attachment; attachment.START_S_MAX = 1"
    assert "container may be paused" in other.run(shorten, "metastore.open(folder)")
    assert not has_node(other)
    host.resume()
    assert other.run("attachment.START_S_MAX = 60", "metastore.open(folder).get('key')") is None


@pytest.mark.long
def test_the_services_of_the_compose_example_ship_an_order(volume: Volume) -> None:
    example = ROOT / "examples" / "orders"
    services = yaml.safe_load((example / "compose.yaml").read_text())["services"]
    assert {tuple(service["volumes"]) for service in services.values()} == {("store:/app/data",)}
    volume.set_access(10001, 10001, 0o700)

    def start(name: str) -> Container:
        command = ["sh", "-c", 'exec "$@" 2>&1', "sh", sys.executable, "-m"]
        command += services[name]["command"]
        mounted, variables = {"data": volume.path, "code": example}, {"PYTHONPATH": "/mnt/code"}
        return volume.start(command, user=10001, mounted=mounted, variables=variables)

    def request(path: str, *body: str) -> str:
        code = "import sys, urllib.request as r; a = sys.argv; "
        code += "print(r.urlopen(a[1], b'' if a[2:] else None).read().decode())"
        enter = ["nsenter", f"--target={web.process.pid}", "--net"]
        command = [*enter, sys.executable, "-c", code, f"http://127.0.0.1:8000{path}", *body]
        return subprocess.run(command, capture_output=True, text=True).stdout

    def order(number: int) -> str:
        reply = eventually("web answers", lambda: request(f"/customers/a/orders/{number}", ""), 90)
        return str(yaml.safe_load(reply)["task"])

    web = start("web")
    task = order(17)
    worker = start("worker")
    eventually("it is shipped", lambda: "parcel-17" in request(f"/tasks/{task}"), 90)
    assert worker.process.stdout is not None
    os.set_blocking(worker.process.stdout.fileno(), False)
    log = worker.process.stdout
    eventually("the periodic task runs", lambda: any("checking the stock" in x for x in log), 60)
    web.kill()  # together with the node
    web = start("web")
    task = order(18)
    eventually("the next is shipped", lambda: "parcel-18" in request(f"/tasks/{task}"), 90)


# Writes two keys under each lock, and appends every acknowledged write to its own file. It does not
# check its lock, so that only the fencing token protects the second write after a pause.
WORKER = """
import itertools, sys, time, metastore
from metastore import create_revision, ops
name, folder = sys.argv[1:]
store = metastore.open(folder, timeout_s=2)
acknowledged = open(f"/mnt/reports/{name}", "w", buffering=1)
for turn in itertools.count():
    try:
        with store.lock("the-lock", ttl_s=2) as lock:
            key, token = lock.key, lock.fencing_token
            for step in range(2):
                write = ops.put(f"log/{name}/{turn}/{step}", str(token))
                if store.txn(create_revision(key) == token, [write]).succeeded:
                    acknowledged.write(f"log/{name}/{turn}/{step} {token}\\n")
                time.sleep(0.02)
    except metastore.MetastoreError:
        time.sleep(0.05)
"""
PAUSE_S = 3.5  # longer than the time to live of the lock


class Workers:
    """Three containers that compete for one lock."""

    def __init__(self, volume: Volume) -> None:
        self._volume = volume
        self._reports = volume.root / "reports"
        self._reports.mkdir()
        self._numbers = itertools.count()
        self.running: dict[Container, Path] = {}
        for _ in range(3):
            self.start()

    def start(self) -> None:
        name = f"worker-{next(self._numbers)}"
        (self._reports / name).touch()
        mounted = {name: self._volume.path, "reports": self._reports}
        command = [sys.executable, "-c", WORKER, name, f"/mnt/{name}"]
        self.running[self._volume.start(command, mounted=mounted)] = self._reports / name

    def kill(self, container: Container) -> None:
        container.kill()
        del self.running[container]

    def wait_for_progress(
        self, containers: list[Container], unless: Callable[[], bool] = bool
    ) -> None:
        """Waits until each of the containers has written again."""
        sizes = {self.running[one]: self.running[one].stat().st_size for one in containers}
        eventually(
            "all write", lambda: all(f.stat().st_size > n for f, n in sizes.items()) or unless(), 90
        )

    def acknowledged(self) -> dict[str, int]:
        lines = (line for file in self._reports.iterdir() for line in file.read_text().splitlines())
        return {key: int(token) for key, token in map(str.split, lines)}


@pytest.mark.parametrize("rounds", [1, pytest.param(8, marks=pytest.mark.long)])
def test_three_containers_are_killed_paused_and_restarted(volume: Volume, rounds: int) -> None:
    chance, workers = random.Random(), Workers(volume)
    faults = [*itertools.product(("kill", "pause"), ("host", "other")), ("kill", "two")] * rounds
    chance.shuffle(faults)
    for fault, victim in faults:
        logging.getLogger(__name__).warning("next fault: %s %s", fault, victim)  # for a failure
        workers.wait_for_progress([*workers.running])
        time.sleep(chance.random() / 10)
        host = next(filter(has_node, workers.running))
        other = chance.choice([one for one in workers.running if one is not host])
        victims = {"host": [host], "other": [other], "two": [host, other]}[victim]
        survivors = [one for one in workers.running if one not in victims]
        if fault == "kill":
            for one in victims:
                workers.kill(one)
            if chance.random() < 0.5:  # otherwise, the new containers race with the survivors
                workers.wait_for_progress(survivors)
            for _ in victims:
                workers.start()
        else:
            victims[0].pause()
            time.sleep(PAUSE_S)
            if victim == "other":  # it keeps the lock if it has it
                workers.wait_for_progress(survivors, unless=lambda: has_silent_holder(volume))
            victims[0].resume()
    workers.wait_for_progress([*workers.running])
    for one in [*workers.running]:
        workers.kill(one)

    read = "sorted((i.mod_revision, i.key.decode(), int(i.value)) for i in store.scan(*log))"
    stored = volume.start().open().run("log = metastore.prefix_range(b'log/')", read)
    assert workers.acknowledged().items() <= {key: token for _, key, token in stored}.items()
    # A write with a stale token would follow a write with a higher one.
    turns = [(token, key.rpartition("/")[0]) for _, key, token in stored]
    tokens = [token for (token, _), _ in itertools.groupby(turns)]
    assert all(earlier < later for earlier, later in itertools.pairwise(tokens))
