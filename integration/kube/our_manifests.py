"""Applies deploy/kubernetes to a real control plane, and follows docs/operations/containers.md.

No container runs. integration/operations/test_containers.py runs the commands of the containers.
"""

import re
from concurrent.futures import ThreadPoolExecutor
from threading import Event
from typing import Any

from integration.kube.control_planes import SUPER_ADMIN, WAIT_S, Api
from integration.support.hardware.machines import ROOT
from metastore.testing.waiting import eventually

PODS = "/api/v1/namespaces/default/pods"
CLAIMS = "/api/v1/namespaces/default/persistentvolumeclaims"
WORKERS = ["worker-1", "worker-2", "worker-3"]
VOLUME_COUNT = 7  # for the backups, and for three nodes before and after the restore


def schedule(api: Api) -> None:
    """The controllers must create three pods and bind their volumes, and the scheduler must put
    each pod on its own node. The namespace admits only pods of the strictest security level."""
    for name in WORKERS:
        room = {"cpu": "4", "memory": "16Gi", "pods": "10"}
        status = {"capacity": room, "conditions": [{"type": "Ready", "status": "True"}]}
        metadata = {"name": name, "labels": {"kubernetes.io/hostname": name}}
        api.create("/api/v1/nodes", {"metadata": metadata, "status": status})
    for number in range(VOLUME_COUNT):
        disk = {"capacity": {"storage": "20Gi"}, "accessModes": ["ReadWriteOnce"]}
        spec = disk | {"hostPath": {"path": "/data"}}
        api.create("/api/v1/persistentvolumes", {"metadata": {"name": f"v{number}"}, "spec": spec})
    _run(api, "kubectl label namespace default pod-security.kubernetes.io/enforce=restricted")
    _run(api, "kubectl apply --kustomize deploy/kubernetes")
    _wait_until_placed(api)


def back_up_and_restore(api: Api) -> None:
    """Runs the commands of the page, except `kubectl exec`. Only the backups may keep their volume,
    and the first node must get the volume of the restore."""
    page = (ROOT / "docs/operations/containers.md").read_text("utf-8")
    blocks = re.findall("```sh\n(.*?)```", page.partition("### Backups")[2], re.DOTALL)
    script = re.sub(r"^ *kubectl exec .*\n", "", "".join(blocks), flags=re.MULTILINE)
    # No pod has waited for the claim of the backups, so it can be bound later than the others.
    eventually("all claims are bound", lambda: all(_volumes(api).values()), WAIT_S)
    before, is_over = _volumes(api), Event()
    with ThreadPoolExecutor(1) as pool:
        kubelet = pool.submit(_report_on_pods, api, is_over)
        try:
            _run(api, script)
        finally:
            is_over.set()
    restored = kubelet.result()
    _wait_until_placed(api)
    after = _volumes(api)
    assert [name for name in before if before[name] == after[name]] == ["metastore-backups"], (
        before,
        after,
    )
    assert after["data-metastore-1"] == restored


def _run(api: Api, script: str) -> None:
    api.host.run("env", f"--chdir={ROOT}", f"KUBECONFIG={SUPER_ADMIN}", "sh", "-ec", script)


def _volumes(api: Api) -> dict[str, str]:
    """Returns the volume of each claim."""
    claims = api.get(CLAIMS)["items"]
    return {claim["metadata"]["name"]: claim["spec"].get("volumeName") for claim in claims}


def _wait_until_placed(api: Api) -> None:
    def placed() -> Any:
        pods = api.get(f"{PODS}?labelSelector=app=metastore")["items"]
        found = {pod["metadata"]["name"]: pod["spec"].get("nodeName") for pod in pods}
        return len(found) == len(WORKERS) and all(found.values()) and found

    pods = eventually("three pods are scheduled", placed, WAIT_S)
    assert sorted(pods) == ["metastore-1", "metastore-2", "metastore-3"]
    assert sorted(pods.values()) == WORKERS


def _report_on_pods(api: Api, is_over: Event) -> str:
    """Reports like a kubelet that scheduled pods run, that those of jobs have succeeded, and that
    deleted ones have stopped. Returns the volume that the restore has filled."""
    restored = ""
    while not is_over.wait(0.2):
        for pod in api.get(PODS)["items"]:
            metadata = pod["metadata"]
            url = f"{api.url}{PODS}/{metadata['name']}"
            if "deletionTimestamp" in metadata:
                api.host.request("DELETE", f"{url}?gracePeriodSeconds=0", tls=api.tls)
            elif "nodeName" in pod["spec"] and pod["status"]["phase"] == "Pending":
                job = metadata.get("labels", {}).get("job-name")
                if job == "metastore-restore":
                    restored = _volumes(api)["data-metastore-1"]
                ready = {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}
                pod["status"] |= {"phase": "Succeeded"} if job else ready
                api.host.request("PUT", f"{url}/status", pod, api.tls)
    return restored
