"""The image, the compose file and the Kubernetes manifests in deploy/. No test needs a container
engine.
"""

import re
import shutil
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any

import kubernetes_validate
import pytest
import yaml
from node_processes import eventually, own_host
from operator_tools.containers import ROOT, Container, Image, build, instructions

from metastore.node.settings.schema import schema
from metastore.node.settings.sources import load

COMPOSE = ROOT / "deploy" / "compose.yaml"
KUBERNETES = ROOT / "deploy" / "kubernetes"
PAGE = ROOT / "docs" / "operations" / "containers.md"
OLDEST_KUBERNETES = "1.28"
START_S_MAX = 60.0
VARIABLES = {f"METASTORE_{entry.name.upper()}" for entry in schema()}
CLIENT_VARIABLES = {"METASTORE_URL"}


@pytest.fixture(scope="module")
def image(tmp_path_factory: pytest.TempPathFactory) -> Image:
    return build(tmp_path_factory.mktemp("image"))


def manifests() -> Mapping[str, Any]:
    """Returns the manifests by kind."""
    documents = yaml.safe_load_all((KUBERNETES / "metastore.yaml").read_text())
    return {document["kind"]: document for document in documents}


def exposed_ports() -> Sequence[int]:
    (ports,) = (value for name, value in instructions() if name == "EXPOSE")
    return [int(port) for port in ports.split()]


def test_the_compose_file_follows_its_schema() -> None:
    check = [sys.executable, "-m", "check_jsonschema", "--builtin-schema", "vendor.compose-spec"]
    done = subprocess.run([*check, str(COMPOSE)], capture_output=True, text=True)
    assert done.returncode == 0, done.stdout


def test_the_manifests_follow_the_schemas_of_kubernetes() -> None:
    for document in manifests().values():
        kubernetes_validate.validate(document, OLDEST_KUBERNETES, strict=True)


@pytest.mark.skipif(shutil.which("kubectl") is None, reason="kubectl is missing")
def test_the_kustomization_of_the_page_changes_the_image(tmp_path: Path) -> None:
    (text,) = re.findall(r"```yaml\n(resources:.*?)```", PAGE.read_text("utf-8"), re.DOTALL)
    shutil.copytree(KUBERNETES, tmp_path / "metastore" / "deploy" / "kubernetes")
    own = tmp_path / "own"
    own.mkdir()
    (own / "kustomization.yaml").write_text(text)
    done = subprocess.run(["kubectl", "kustomize", str(own)], capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    found = {document["kind"]: document for document in yaml.safe_load_all(done.stdout)}
    assert set(found) == set(manifests())
    (container,) = found["StatefulSet"]["spec"]["template"]["spec"]["containers"]
    assert container["image"] == "registry.example.com/metastore:0.1.0"


def test_the_manifests_agree_with_each_other_and_with_the_image() -> None:
    found = manifests()
    pods = found["StatefulSet"]["spec"]
    labels = pods["template"]["metadata"]["labels"]
    service = found["Service"]
    assert pods["serviceName"] == service["metadata"]["name"]
    assert pods["selector"]["matchLabels"] == service["spec"]["selector"] == labels
    assert found["PodDisruptionBudget"]["spec"]["selector"]["matchLabels"] == labels
    (container,) = pods["template"]["spec"]["containers"]
    ports = [port["containerPort"] for port in container["ports"]]
    assert ports == [port["port"] for port in service["spec"]["ports"]] == exposed_ports()
    (user,) = (value for name, value in instructions() if name == "USER")
    security = pods["template"]["spec"]["securityContext"]
    assert user == f"{security['runAsUser']}:{security['runAsGroup']}"
    assert {entry["name"] for entry in container["env"]} <= VARIABLES | CLIENT_VARIABLES


def test_the_nodes_listen_on_all_interfaces_and_advertise_their_names() -> None:
    services = yaml.safe_load(COMPOSE.read_text())["services"]
    for name, service in services.items():
        settings = load([], {"METASTORE_DATA_DIR": "/data", **service["environment"]})
        assert settings.listen == "*:7001"
        assert settings.own_member.addresses == tuple(
            f"tcp://{name}:{port}" for port in exposed_ports()
        )


def has_succeeded(container: Container, command: Sequence[str]) -> bool:
    return container.run(command).returncode == 0


def wait_ready(containers: Sequence[Container], command: Sequence[str]) -> None:
    for container in containers:
        eventually(
            f"`{' '.join(command)}` succeeds: {container.log}",
            partial(has_succeeded, container, command),
            START_S_MAX,
        )


def check_cluster(containers: Sequence[Container]) -> None:
    """Uses the cluster from inside a container, and stops all nodes like an engine."""
    assert containers[0].run(["metastore", "put", "greeting", "hello"]).returncode == 0
    assert containers[-1].run(["metastore", "get", "greeting"]).stdout == "hello\n"
    status = containers[0].run(["metastore", "status"])
    assert status.returncode == 0, status.stdout + status.stderr
    for container in containers[1:]:
        assert container.stop() == 0
        assert "variables ignored" not in container.log


@pytest.mark.long
def test_the_nodes_of_the_compose_file_form_a_cluster(image: Image, tmp_path: Path) -> None:
    services = yaml.safe_load(COMPOSE.read_text())["services"]
    hosts = {name: own_host(10 + number) for number, name in enumerate(services, 1)}
    with ExitStack() as stack:
        containers = []
        for name, service in services.items():
            assert set(service["environment"]) <= VARIABLES
            container = Container(
                image, tmp_path / name, service["environment"], hosts, hosts[name]
            )
            stack.callback(container.kill)
            container.start()
            containers.append(container)
        health_check = services["node1"]["healthcheck"]["test"]
        assert health_check[0] == "CMD"
        wait_ready(containers, health_check[1:])
        check_cluster(containers)


@pytest.fixture
def secret(image: Image, tmp_path: Path) -> Iterator[Path]:
    """The files of the Secret, which the commands of the page create."""
    (text,) = re.findall(
        r"```sh\n(metastore secret create.*?)```", PAGE.read_text("utf-8"), re.DOTALL
    )
    folder = tmp_path / "secret"
    folder.mkdir()
    commands, _, creation = text.partition("kubectl create secret generic metastore-secret")
    path = f"{image.folder}/opt/metastore/bin"
    subprocess.run(
        ["sh", "-ec", f"PATH={path}:$PATH\n{commands}"],
        cwd=folder,
        check=True,
        env={"PYTHONPATH": image.environment["PYTHONPATH"], "PATH": "/usr/bin:/bin"},
    )
    names = re.findall(r"--from-file=(\S+)", creation)
    yield folder
    assert {"secret"} == set(names)


@pytest.mark.long
def test_the_pods_of_kubernetes_form_a_cluster(image: Image, secret: Path, tmp_path: Path) -> None:
    stateful_set = manifests()["StatefulSet"]
    name, spec = stateful_set["metadata"]["name"], stateful_set["spec"]
    (node,) = spec["template"]["spec"]["containers"]
    first = spec["ordinals"]["start"]
    indexes = range(first, first + spec["replicas"])
    hosts = {f"{name}-{index}.{spec['serviceName']}": own_host(20 + index) for index in indexes}
    with ExitStack() as stack:
        containers = []
        for index, own_address in zip(indexes, hosts.values(), strict=True):
            environment = {}
            for entry in node["env"]:
                source = entry.get("valueFrom", {})
                if "fieldRef" in source:
                    assert source["fieldRef"]["fieldPath"].endswith("/pod-index']")
                    environment[entry["name"]] = str(index)
                else:
                    environment[entry["name"]] = entry["value"]
            folder = tmp_path / f"{name}-{index}"
            container = Container(image, folder, environment, hosts, own_address)
            stack.callback(container.kill)
            shutil.copytree(secret, folder / "etc" / "metastore")
            container.start(node["args"])
            containers.append(container)
        wait_ready(containers, node["readinessProbe"]["exec"]["command"])
        check_cluster(containers)
