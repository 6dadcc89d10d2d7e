"""A control plane of Kubernetes on three external members, as in
docs/operations/etcd/kubernetes.md."""

import json
import re
import ssl
from concurrent.futures import ThreadPoolExecutor
from itertools import islice
from pathlib import Path

import pytest
import yaml

from integration.kube import our_manifests
from integration.kube.control_planes import (
    WAIT_S,
    Api,
    Host,
    block_of_the_page,
    hosts,
    tls_context,
)
from integration.support.certificates import Authority
from integration.support.node_processes import BOTH_ENGINES
from metastore.testing.waiting import eventually
from metastore.transport.encryption.secret import create_secret_file

pytestmark = [pytest.mark.long, pytest.mark.linux, pytest.mark.timeout(1200), BOTH_ENGINES]

MEMBERS = (1, 2, 3)
PODS = ("kube-apiserver", "kube-controller-manager", "kube-scheduler")
CONFIG_MAPS = "/api/v1/namespaces/default/configmaps"
WRITERS, WRITES = 4, 200
# A busy test machine must not cost a controller its leadership. No kubelet reports on the nodes.
PATIENT = {"leader-elect-lease-duration": "300s", "leader-elect-renew-deadline": "240s"}
EXTRA_ARGUMENTS = {
    "apiServer": {"disable-admission-plugins": "TaintNodesByCondition"},
    "controllerManager": PATIENT | {"node-monitor-grace-period": "1h"},
    "scheduler": PATIENT,
}


def test_a_control_plane_survives_the_loss_of_the_leader_and_schedules_our_manifests(
    tmp_path: Path, engine: str
) -> None:
    with hosts(tmp_path, "cp") as (host,):
        tls = start_members(host, engine)
        api = start_control_plane(host)
        write_and_kill_the_leader(api, tls)
        our_manifests.schedule(api)
        our_manifests.back_up_and_restore(api)
        eventually("quiet watches report progress", lambda: has_progress(api), WAIT_S)
        assert [pod for pod in PODS if host.processes[pod].poll() is not None] == []


def on_loopback(text: str) -> str:
    """Moves the three machines of the guide to ports of one machine."""
    return re.sub(r"10\.0\.0\.(\d):23(\d\d)", r"127.0.0.1:2\g<1>\2", text)


def client_url(number: int) -> str:
    return on_loopback(f"https://10.0.0.{number}:2379")


def start_members(host: Host, engine: str) -> ssl.SSLContext:
    """Returns the TLS context of a client."""
    folder = host.file("/etc/etcd/secret").parent
    create_secret_file(folder / "secret")
    authority = Authority(folder)
    authority.issue(folder, "server")
    tls = tls_context(*authority.issue(folder, "apiserver"))
    first = block_of_the_page("sh", "--initial-cluster")
    for number in MEMBERS:
        command = first.replace("e1 ", f"e{number} ")
        command = command.replace("urls https://10.0.0.1", f"urls https://10.0.0.{number}")
        script = f"exec env {on_loopback(command)}"
        host.start(f"e{number}", ["sh", "-c", script], METASTORE_ENGINE=engine)
    for number in MEMBERS:
        host.wait_for(f"e{number}", f"{client_url(number)}/health", tls)
    return tls


def start_control_plane(host: Host) -> Api:
    cluster = yaml.safe_load(on_loopback(block_of_the_page("yaml", "external:")))
    for part, arguments in EXTRA_ARGUMENTS.items():
        cluster[part] = {"extraArgs": [{"name": k, "value": v} for k, v in arguments.items()]}
    config = host.write_config(cluster)
    # The machine has no kubelet and no container engine, so errors become warnings.
    checks = host.kubeadm(
        f"init phase preflight {config} --dry-run --ignore-preflight-errors=all -v=1"
    )
    assert "validating the external etcd version" in checks
    assert "ExternalEtcd" not in checks
    for phase in ("certs all", "kubeconfig all", "control-plane all"):
        host.kubeadm(f"init phase {phase} {config}")
    for pod in PODS:
        host.start_pod(pod)
        host.wait_for_probes(pod)
    return Api(host)


def leader(host: Host, tls: ssl.SSLContext) -> int | None:
    for number in MEMBERS:
        code, text = host.request("POST", f"{client_url(number)}/v3/maintenance/status", {}, tls)
        if (
            code == 200
            and (status := json.loads(text)).get("leader") == status["header"]["member_id"]
        ):
            return number
    return None


def write_and_kill_the_leader(api: Api, tls: ssl.SSLContext) -> None:
    """Every acknowledged object must exist afterwards, and a watch must report each one once."""
    names = [f"object-{number}" for number in range(WRITES)]
    selected = f"{CONFIG_MAPS}?labelSelector=test"
    start = api.get(selected)["metadata"]["resourceVersion"]
    watch = f"{api.url}{selected}&watch=true&resourceVersion={start}"

    def write(name: str) -> None:
        if name == names[WRITES // 4]:
            number = eventually("a member leads", lambda: leader(api.host, tls), WAIT_S)
            api.host.processes[f"e{number}"].kill()
        api.create(CONFIG_MAPS, {"metadata": {"name": name, "labels": {"test": ""}}})

    with api.host.open("GET", watch, tls=api.tls) as stream, ThreadPoolExecutor(WRITERS) as pool:
        written = pool.map(write, names)
        events = [json.loads(line) for line in islice(stream, WRITES)]
        list(written)
    assert {event["type"] for event in events} == {"ADDED"}
    seen = [event["object"]["metadata"] for event in events]
    assert sorted(one["name"] for one in seen) == sorted(names)
    assert seen == sorted(seen, key=lambda one: int(one["resourceVersion"]))
    listed = [item["metadata"] for item in api.get(selected)["items"]]
    assert {one["uid"] for one in listed} == {one["uid"] for one in seen}


def has_progress(api: Api) -> bool:
    """Returns whether the watch of a kind that nobody uses has got several notifications."""
    pattern = r'^etcd_bookmark_counts\{.*resource="csidrivers".*\} (\d+)'
    return any(int(count) >= 3 for count in re.findall(pattern, api.text("/metrics"), re.M))
