"""kubeadm with MetaStore as its stacked etcd, set up as in docs/operations/etcd/kubernetes.md."""

import json
import shutil
from pathlib import Path
from typing import Any

import pytest
import yaml

from integration.kube.control_planes import (
    API_PORT,
    CRI_SOCKET,
    KUBEADM_API,
    SUPER_ADMIN,
    WAIT_S,
    Api,
    Host,
    block_of_the_page,
    hosts,
    tls_context,
)
from integration.support.node_processes import BOTH_ENGINES
from metastore.testing.waiting import eventually

pytestmark = [pytest.mark.long, pytest.mark.linux, pytest.mark.timeout(1200), BOTH_ENGINES]

PKI = "/etc/kubernetes/pki"
# The files that an operator copies to a new control plane node.
SHARED = (
    *(f"{name}.{end}" for name in ("ca", "front-proxy-ca", "etcd/ca") for end in ("crt", "key")),
    "sa.key",
    "sa.pub",
    "etcd/metastore-secret",
)
CONFIG_MAPS = "/api/v1/namespaces/kube-system/configmaps"


def test_kubeadm_starts_a_stacked_member_and_joins_and_resets_a_second_one(
    tmp_path: Path, engine: str
) -> None:
    with hosts(tmp_path, "cp1", "cp2") as (first, second):
        cluster = yaml.safe_load(block_of_the_page("yaml", "extraEnvs"))
        cluster["controlPlaneEndpoint"] = f"{first.address}:{API_PORT}"
        _, engine_variable = cluster["etcd"]["local"]["extraEnvs"]
        engine_variable["value"] = engine
        api = initialize(first, cluster)
        assert f'"engine": "{engine}"' in first.log("etcd")
        assert voters(first) == urls_of(first)

        join(second, api)
        assert voters(second) == urls_of(first, second)
        api.create(CONFIG_MAPS, {"metadata": {"name": "with-two"}})

        # A kubelet would have left these files, from which the reset learns the name of the node.
        second.kubeadm(f"init phase kubeconfig kubelet {second.write_config(cluster)}")
        instance = {"apiVersion": "kubelet.config.k8s.io/v1beta1", "kind": "KubeletConfiguration"}
        instance["containerRuntimeEndpoint"] = CRI_SOCKET
        second.file("/var/lib/kubelet/instance-config.yaml").write_text(yaml.safe_dump(instance))
        output = second.kubeadm("reset phase remove-etcd-member -v=2")
        assert voters(first) == urls_of(first), output
        api.create(CONFIG_MAPS, {"metadata": {"name": "alone-again"}})
        assert api.get(f"{CONFIG_MAPS}/with-two")


def initialize(host: Host, cluster: Any) -> Api:
    config = host.write_config(cluster)
    host.run("sh", "-ec", block_of_the_page("sh", "mkdir -p"))
    for phase in ("certs all", "kubeconfig all", "etcd local", "control-plane apiserver"):
        host.kubeadm(f"init phase {phase} {config}")
    (container,) = host.manifest("etcd")["spec"]["containers"]
    assert container["image"] in block_of_the_page("sh", "docker build")
    assert f"{PKI}/etcd" in [mount["mountPath"] for mount in container["volumeMounts"]]
    for pod in ("etcd", "kube-apiserver"):
        host.start_pod(pod)
        host.wait_for_probes(pod)
    for phase in ("upload-config all", "bootstrap-token"):
        host.kubeadm(f"init phase {phase} {config}")
    api = Api(host)
    register(host, api)
    return api


def join(host: Host, api: Api) -> None:
    for path in (SUPER_ADMIN, *(f"{PKI}/{name}" for name in SHARED)):
        shutil.copy(api.host.file(path), host.file(path))
    joining = {
        "apiVersion": KUBEADM_API,
        "kind": "JoinConfiguration",
        "discovery": {"file": {"kubeConfigPath": SUPER_ADMIN}},
        "controlPlane": {"localAPIEndpoint": {"advertiseAddress": host.address}},
        "nodeRegistration": {"name": host.name, "criSocket": CRI_SOCKET},
    }
    host.file("/etc/join.yaml").write_text(yaml.safe_dump(joining))
    host.kubeadm("join phase control-plane-prepare all --config=/etc/join.yaml")
    # This phase adds a learner, writes the manifest, and waits until it can promote the learner.
    host.start_kubeadm("join phase etcd-join --config=/etc/join.yaml -v=2")

    def is_written() -> bool:
        assert host.processes["kubeadm"].poll() is None, host.log("kubeadm")
        return bool(host.manifest("etcd"))

    eventually("kubeadm writes the manifest of etcd", is_written, WAIT_S)
    host.start_pod("etcd")
    host.finish("kubeadm")
    host.wait_for_probes("etcd")
    register(host, api)


def register(host: Host, api: Api) -> None:
    """Creates the node and the mirror pods, in whose annotations kubeadm finds the addresses."""
    api.create("/api/v1/nodes", {"metadata": {"name": host.name}})
    for name in ("etcd", "kube-apiserver"):
        pod = host.manifest(name)
        pod["metadata"]["name"] += f"-{host.name}"
        pod["metadata"]["annotations"]["kubernetes.io/config.mirror"] = "mirror"
        pod["spec"]["nodeName"] = host.name
        api.create("/api/v1/namespaces/kube-system/pods", pod)


def voters(host: Host) -> dict[str, list[str]]:
    """Returns the peer and client URLs of each member, and asserts that no member is a learner."""
    tls = tls_context(
        *(host.file(f"{PKI}/etcd/healthcheck-client.{end}") for end in ("crt", "key"))
    )
    url = "https://127.0.0.1:2379/v3/cluster/member/list"

    def listed() -> Any:
        status, text = host.request("POST", url, {"linearizable": True}, tls)
        return status == 200 and json.loads(text)["members"]

    members = eventually("the members are listed", listed, WAIT_S)
    assert not any(member.get("isLearner") for member in members)
    return {member["name"]: member["peerURLs"] + member["clientURLs"] for member in members}


def urls_of(*members: Host) -> dict[str, list[str]]:
    return {one.name: [f"https://{one.address}:{port}" for port in (2380, 2379)] for one in members}
