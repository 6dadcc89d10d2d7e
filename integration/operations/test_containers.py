"""The image, the compose file and the Kubernetes manifests in deploy/. No test needs a container
engine.
"""

import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any

import kubernetes_validate
import pytest
import yaml
from containers import ROOT, Container, Image, build, instructions
from hardware import machines
from hardware.machines import Machine
from hardware.network import Network

from metastore.node.settings.schema import schema
from metastore.testing.waiting import eventually

COMPOSE = ROOT / "deploy" / "compose.yaml"
KUBERNETES = ROOT / "deploy" / "kubernetes"
PAGE = ROOT / "docs" / "operations" / "containers.md"
OLDEST_KUBERNETES = "1.28"
START_S_MAX = 60.0
VARIABLES = {f"METASTORE_{entry.name.upper()}" for entry in schema()}


@pytest.fixture(scope="module")
def image() -> Iterator[Image]:
    if machines.why_not():
        pytest.skip(machines.why_not())
    # The user of the image cannot enter the folders of pytest.
    with tempfile.TemporaryDirectory() as folder:
        os.chmod(folder, 0o755)
        yield build(Path(folder))


@pytest.fixture
def stack() -> Iterator[ExitStack]:
    with ExitStack() as made:
        yield made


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
    assert {entry["name"] for entry in container["env"]} <= VARIABLES


def test_kubernetes_lets_the_pods_wait_for_each_other() -> None:
    found = manifests()
    pods = found["StatefulSet"]["spec"]
    assert pods["podManagementPolicy"] == "Parallel"
    assert found["Service"]["spec"]["publishNotReadyAddresses"] is True
    (container,) = pods["template"]["spec"]["containers"]
    assert not {"livenessProbe", "startupProbe"} & set(container)


def new_container(
    image: Image, machine: Machine, environment: Mapping[str, str], stack: ExitStack
) -> Container:
    container = Container(image, machine, environment)
    (machine.folder / "log").touch()
    stack.callback(machine.close)
    stack.callback(container.kill)
    stack.callback(lambda: sys.stdout.write(container.log))  # pytest shows it after a failure
    return container


def has_succeeded(container: Container, command: Sequence[str]) -> bool:
    return container.run(command).returncode == 0


def wait_ready(containers: Sequence[Container], command: Sequence[str]) -> None:
    for container in containers:
        eventually(
            f"`{' '.join(command)}` succeeds",
            partial(has_succeeded, container, command),
            START_S_MAX,
        )


def check_cluster(containers: Sequence[Container]) -> None:
    """Uses the cluster from inside the containers, and stops two nodes like an engine."""
    first, *others = containers
    (command,) = set(re.findall(r"metastore token create [^`\n]*", PAGE.read_text("utf-8")))
    url = first.run(command.split()).stdout.strip()
    program = ["env", "-u", "METASTORE_SECRET_FILE"]
    put = ["metastore", "--timeout", "2", "put", "web/greeting", "hello"]
    assert others[0].run([*program, f"METASTORE_URL={url}", *put]).returncode == 0
    assert others[0].run([*program, *put]).returncode != 0
    assert others[1].run(["metastore", "get", "web/greeting"]).stdout == "hello\n"
    wait_ready([first], ["metastore", "status"])
    for container in others:
        assert container.stop() == 0
        assert "variables ignored" not in container.log


@pytest.mark.long
def test_the_nodes_of_the_compose_file_form_a_cluster(
    image: Image, tmp_path: Path, stack: ExitStack
) -> None:
    services = yaml.safe_load(COMPOSE.read_text())["services"]
    hosts = {name: number for number, name in enumerate(services, 1)}
    network = stack.enter_context(Network(len(hosts)))
    containers = {}
    for name, service in services.items():
        assert service.get("hostname", name) == name
        machine = Machine(name, hosts, network, tmp_path / name)
        containers[name] = new_container(image, machine, service.get("environment", {}), stack)
        for entry in service["volumes"]:
            volume_name, path, *options = entry.split(":")
            volume = tmp_path / f"volume-{volume_name}"
            if not volume.exists():  # Docker copies the folder of the image, with its owner
                subprocess.run(["cp", "-a", image.text(path), volume], check=True)
            containers[name].mount(volume, path, is_read_only=options == ["ro"])
    creator = containers.pop("secret")
    for _ in ("first start", "later start"):
        assert has_succeeded(creator, services["secret"]["entrypoint"])
    nodes = list(containers.values())
    for node in nodes:
        node.start()
    health_check = services["node1"]["healthcheck"]["test"]
    assert health_check[0] == "CMD"
    wait_ready(nodes, health_check[1:])
    check_cluster(nodes)


class StatefulSet:
    """Starts the pods of the manifest as Kubernetes does. Each new pod has a new IP address and an
    empty volume. The names of the pods resolve only after `publish`."""

    def __init__(self, image: Image, folder: Path, stack: ExitStack) -> None:
        self._image, self._folder, self._stack = image, folder, stack
        self._spec = manifests()["StatefulSet"]["spec"]
        self._pod = self._spec["template"]["spec"]
        (self._node,) = self._pod["containers"]
        self._network = stack.enter_context(Network(self._spec["replicas"] + 1))
        self._hosts: dict[str, int] = {}
        self.pods: dict[str, Container] = {}
        first = self._spec["ordinals"]["start"]
        self._secret = self._secret_volume()
        for index in range(first, first + self._spec["replicas"]):
            self.start(f"{manifests()['StatefulSet']['metadata']['name']}-{index}")

    def _secret_volume(self) -> Path:
        """Runs the commands of the page, and returns a folder like a mounted Secret."""
        commands = r"```sh\n(metastore secret create.*)\nkubectl create secret generic (\S+) (.*)"
        ((create, name, source),) = re.findall(commands, PAGE.read_text("utf-8"))
        (volume,) = self._pod["volumes"]
        assert name == volume["secret"]["secretName"]
        data = self._folder / "secret" / "..data"
        data.mkdir(parents=True)
        subprocess.run(f"{Path(sys.executable).parent}/{create}", shell=True, cwd=data, check=True)
        file = data / source.removeprefix("--from-file=")
        self._give_to_group(file, volume["secret"]["defaultMode"])
        (data.parent / file.name).symlink_to(f"..data/{file.name}")
        return data.parent

    def _give_to_group(self, path: Path, mode: int) -> None:
        os.chown(path, 0, self._pod["securityContext"]["fsGroup"])
        path.chmod(mode)

    def start(self, name: str) -> None:
        host = self._hosts[name] = max(self._hosts.values(), default=0) + 1
        machine = Machine(name, {name: host}, self._network, self._folder / f"pod-{host}")
        environment = {entry["name"]: entry["value"] for entry in self._node["env"]}
        pod = self.pods[name] = new_container(self._image, machine, environment, self._stack)
        volumes = {"secret": self._secret, "data": self._folder / f"volume-{host}"}
        volumes["data"].mkdir()
        self._give_to_group(volumes["data"], 0o2775)
        for mount in self._node["volumeMounts"]:
            is_read_only = mount.get("readOnly", False)
            pod.mount(volumes[mount["name"]], mount["mountPath"], is_read_only=is_read_only)
        pod.start(self._node["args"])

    def publish(self) -> None:
        """Waits until every node runs, publishes the names, and waits until all pods are ready."""
        probe = self._node["readinessProbe"]["exec"]["command"]
        pods = list(self.pods.values())
        eventually(
            "every node answers",
            lambda: all(pod.run(probe).returncode in (0, 1) for pod in pods),
            START_S_MAX,
        )
        records = "".join(
            f"{self._network.address(host)} {name}.{self._spec['serviceName']}\n"
            for name, host in self._hosts.items()
        )
        for pod in pods:
            (pod.machine.folder / "etc" / "hosts").write_text(records)
        wait_ready(pods, probe)


@pytest.mark.long
def test_the_pods_of_kubernetes_form_a_cluster_and_survive_the_loss_of_a_volume(
    image: Image, tmp_path: Path, stack: ExitStack
) -> None:
    cluster = StatefulSet(image, tmp_path, stack)
    cluster.publish()
    assert has_succeeded(cluster.pods["metastore-1"], ["metastore", "put", "old", "value"])
    cluster.pods["metastore-1"].kill()
    cluster.start("metastore-1")
    cluster.publish()
    new = cluster.pods["metastore-1"]
    assert new.run(["metastore", "get", "old", "--level", "local"]).stdout == "value\n"
    assert new.run(["metastore", "ready"]).stdout.startswith("node 1 is ready")
    check_cluster(list(cluster.pods.values()))
