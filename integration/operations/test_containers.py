"""The image, the compose file and the Kubernetes manifests in deploy/. No test needs a container
engine.
"""

import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import tomllib
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any

import kubernetes_validate
import pytest
import yaml

from integration.support import shared_volumes
from integration.support.containers import ROOT, Container, Image, build, instructions
from integration.support.hardware import machines
from integration.support.hardware.machines import Machine
from integration.support.hardware.network import Network
from metastore.node.settings.schema import schema
from metastore.testing.waiting import eventually

COMPOSE = ROOT / "deploy" / "compose.yaml"
KUBERNETES = ROOT / "deploy" / "kubernetes"
PAGE = ROOT / "docs" / "operations" / "containers.md"
OLDEST_KUBERNETES = "1.28"
PODS_MAX = 9  # that one test starts
START_S_MAX = 60.0
SCRAPE = "import sys, urllib.request as r; print(r.urlopen(sys.argv[1]).read().decode())"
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


def manifests(file: str = "metastore.yaml") -> Mapping[str, Any]:
    """Returns the manifests of a file by kind."""
    documents = yaml.safe_load_all((KUBERNETES / file).read_text())
    return {document["kind"]: document for document in documents}


def exposed_ports() -> Sequence[int]:
    (ports,) = (value for name, value in instructions() if name == "EXPOSE")
    return [int(port) for port in ports.split()]


def test_the_compose_file_follows_its_schema() -> None:
    check = [sys.executable, "-m", "check_jsonschema", "--builtin-schema", "vendor.compose-spec"]
    done = subprocess.run([*check, str(COMPOSE)], capture_output=True, text=True)
    assert done.returncode == 0, done.stdout


def test_one_service_builds_the_image_and_none_pulls_it() -> None:
    services = yaml.safe_load(COMPOSE.read_text())["services"]
    assert [name for name, service in services.items() if "build" in service] == ["secret"]
    assert {service.get("pull_policy") for service in services.values()} == {"never"}


@pytest.mark.parametrize("folder", ["deploy", "examples/orders"])
def test_long_running_services_get_time_to_stop(folder: str) -> None:
    services = yaml.safe_load((ROOT / folder / "compose.yaml").read_text())["services"]
    long_running = [service for service in services.values() if "restart" in service]
    assert {service.get("stop_grace_period") for service in long_running} == {"30s"}


def test_the_nightly_workflow_runs_the_compose_commands_of_the_page() -> None:
    workflow = yaml.safe_load((ROOT / ".github" / "workflows" / "nightly.yml").read_text())
    commands = [step["run"] for step in workflow["jobs"]["compose"]["steps"] if "run" in step]
    documented = re.findall("^docker compose .*", PAGE.read_text("utf-8"), re.MULTILINE)
    assert documented
    assert commands[: len(documented)] == documented


def test_as_pid_1_the_command_exits_on_a_sigterm_during_its_imports() -> None:
    if reason := shared_volumes.why_not():
        pytest.skip(reason)
    project = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["project"]
    program = f"""
import pkgutil, signal, sys

def terminate_during_import(event, arguments):
    if event == "import" and arguments[0] == "click":
        signal.raise_signal(signal.SIGTERM)

sys.addaudithook(terminate_during_import)
pkgutil.resolve_name({project["scripts"]["metastore"]!r})()
"""
    command = ["unshare", "--pid", "--fork", sys.executable, "-c", program, "serve", "--help"]
    assert subprocess.run(command).returncode == 128 + signal.SIGTERM


@pytest.mark.long
def test_another_user_can_enter_the_directory_of_the_secret_but_not_the_data(image: Image) -> None:
    def can_enter(path: str) -> bool:
        command = ["test", "-x", image.text(path)]
        return subprocess.run(command, user=1234, group=1234, extra_groups=[]).returncode == 0

    assert can_enter("/etc/metastore")
    assert not can_enter("/var/lib/metastore")


def test_the_manifests_follow_the_schemas_of_kubernetes() -> None:
    for file in KUBERNETES.rglob("*.yaml"):
        if file.name != "kustomization.yaml":
            for document in yaml.safe_load_all(file.read_text()):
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
    assert set(found) == {*manifests(), *manifests("backup.yaml")}
    assert re.findall("image: (.*)", done.stdout) == ["registry.example.com/metastore:0.4.0"] * 2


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


def test_the_memory_and_the_volumes_fit_the_quota() -> None:
    def size(text: str) -> int:
        return int(text.removesuffix("Gi")) << 30

    pods, restore = manifests()["StatefulSet"]["spec"], manifests("manual/restore.yaml")
    (node,) = pods["template"]["spec"]["containers"]
    (quota,) = (int(one["value"]) for one in node["env"] if one["name"] == "METASTORE_QUOTA_BYTES")
    resources = node["resources"]
    assert size(resources["limits"]["memory"]) == size(resources["requests"]["memory"]) >= 8 * quota
    assert restore["Job"]["spec"]["template"]["spec"]["containers"][0]["resources"] == resources
    assert restore["PersistentVolumeClaim"]["spec"] == pods["volumeClaimTemplates"][0]["spec"]
    backups = manifests("backup.yaml")["PersistentVolumeClaim"]["spec"]["resources"]
    assert size(backups["requests"]["storage"]) > 8 * quota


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

    def has_leader(container: Container) -> bool:
        url = f"http://{container.machine.address}:{exposed_ports()[-1]}/metrics"
        return "etcd_server_has_leader 1" in first.run(["python", "-c", SCRAPE, url]).stdout

    for container in others:  # stopping the first of them can cause an election
        eventually("its metrics show a leader", partial(has_leader, container), START_S_MAX)
        assert container.stop() == 0
        assert "ignoring variables" not in container.log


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
    """Starts the pods of the manifest as Kubernetes does. Each new pod has a new IP address.
    The names of the pods resolve only after `publish`."""

    def __init__(self, image: Image, folder: Path, stack: ExitStack) -> None:
        self._image, self._folder, self._stack = image, folder, stack
        self._spec = manifests()["StatefulSet"]["spec"]
        self._pod = self._spec["template"]["spec"]
        (self._node,) = self._pod["containers"]
        self._network = stack.enter_context(Network(PODS_MAX))
        self._count = 0  # of all pods so far
        self.claims: dict[str, Path] = {}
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

    def new_pod(self, name: str, spec: Any) -> Container:
        """Returns a pod with its volumes. A claim that does not exist gets an empty volume."""
        self._count += 1
        folder = self._folder / f"pod-{self._count}"
        machine = Machine(name, {name: self._count}, self._network, folder)
        (container,) = spec["containers"]
        environment = {entry["name"]: entry["value"] for entry in container.get("env", ())}
        pod = new_container(self._image, machine, environment, self._stack)
        volumes = {volume["name"]: volume for volume in spec["volumes"]}
        for mount in container["volumeMounts"]:
            template = {"persistentVolumeClaim": {"claimName": f"{mount['name']}-{name}"}}
            claim = volumes.get(mount["name"], template).get("persistentVolumeClaim")
            volume = self._volume(claim["claimName"]) if claim else self._secret
            pod.mount(volume, mount["mountPath"], is_read_only=mount.get("readOnly", False))
        assert container["securityContext"]["readOnlyRootFilesystem"]
        pod.make_root_read_only()
        return pod

    def _volume(self, claim: str) -> Path:
        if claim not in self.claims:
            self.claims[claim] = Path(tempfile.mkdtemp(prefix="volume-", dir=self._folder))
            self._give_to_group(self.claims[claim], 0o2775)
        return self.claims[claim]

    def start(self, name: str) -> None:
        self.pods[name] = self.new_pod(name, self._pod)
        self._hosts[name] = self._count
        self.pods[name].start(self._node["args"])

    def lose(self, name: str) -> None:
        """Kills a pod, and deletes its claim."""
        self.pods[name].kill()
        del self.claims[f"data-{name}"]

    def run_job(self, job: Any) -> Container:
        """Runs the pod of a job, which must succeed."""
        spec = job["spec"]["template"]["spec"]
        (container,) = spec["containers"]
        pod = self.new_pod("job", spec)
        self._resolve_names_in(pod)
        done = pod.run(container.get("command") or [*self._image.entrypoint, *container["args"]])
        assert done.returncode == 0, done.stderr
        return pod

    def _resolve_names_in(self, pod: Container) -> None:
        records = "".join(
            f"{self._network.address(host)} {name}.{self._spec['serviceName']}\n"
            for name, host in self._hosts.items()
        )
        (pod.machine.folder / "etc" / "hosts").write_text(records)

    def publish(self) -> None:
        """Waits until every node runs, publishes the names, and waits until all pods are ready."""
        probe = self._node["readinessProbe"]["exec"]["command"]
        pods = list(self.pods.values())
        eventually(
            "every node answers",
            lambda: all(pod.run(probe).returncode in (0, 1) for pod in pods),
            START_S_MAX,
        )
        for pod in pods:
            self._resolve_names_in(pod)
        wait_ready(pods, probe)


@pytest.mark.long
def test_the_pods_of_kubernetes_form_a_cluster_and_survive_the_loss_of_a_volume(
    image: Image, tmp_path: Path, stack: ExitStack
) -> None:
    cluster = StatefulSet(image, tmp_path, stack)
    cluster.publish()
    assert has_succeeded(cluster.pods["metastore-1"], ["metastore", "put", "old", "value"])
    cluster.lose("metastore-1")
    cluster.start("metastore-1")
    cluster.publish()
    new = cluster.pods["metastore-1"]
    assert new.run(["metastore", "get", "old", "--level", "local"]).stdout == "value\n"
    assert new.run(["metastore", "ready"]).stdout.startswith("node 1 is ready")
    check_cluster(list(cluster.pods.values()))


@pytest.mark.long
def test_a_cluster_in_kubernetes_is_restored_from_the_backup_of_its_cron_job(
    image: Image, tmp_path: Path, stack: ExitStack
) -> None:
    cluster = StatefulSet(image, tmp_path, stack)
    cluster.publish()
    first = cluster.pods["metastore-1"]
    assert has_succeeded(first, ["metastore", "put", "key", "saved"])
    cluster.run_job(manifests("backup.yaml")["CronJob"]["spec"]["jobTemplate"])
    streamed = first.run(["metastore", "backup", "-"])
    assert (streamed.returncode, "saved" in streamed.stdout) == (0, True), streamed.stderr
    assert has_succeeded(first, ["metastore", "put", "key", "later"])

    (backup,) = cluster.claims["metastore-backups"].iterdir()
    viewer = cluster.new_pod("backups", manifests("manual/backups-pod.yaml")["Pod"]["spec"])
    (verify,) = re.findall("metastore-backups -- (metastore .*)", PAGE.read_text("utf-8"))
    assert viewer.run(verify.replace("$DAY", backup.name).split()).stdout.startswith("ok")
    for name in cluster.pods:
        cluster.lose(name)
    restore = (KUBERNETES / "manual/restore.yaml").read_text().replace("/DAY", f"/{backup.name}")
    _, job = yaml.safe_load_all(restore)
    cluster.run_job(job)
    for name in list(cluster.pods):
        cluster.start(name)
    cluster.publish()
    for pod in cluster.pods.values():
        assert pod.run(["metastore", "get", "key", "--level", "local"]).stdout == "saved\n"
    wait_ready([cluster.pods["metastore-1"]], ["metastore", "status"])
