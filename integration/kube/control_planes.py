"""Control plane nodes of Kubernetes on the machines of a test, without containers.

kubeadm writes its files, and `Host` does the work of the kubelet: it starts the commands of the
static pods. kubeadm always runs with the folder of its machine as the root directory, so it cannot
touch another file.
"""

import base64
import fcntl
import http.client
import json
import os
import re
import shlex
import shutil
import socket
import ssl
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Any

import pytest
import yaml

from integration.support.hardware import machines
from integration.support.hardware.machines import ROOT, Machine
from integration.support.hardware.network import Network
from metastore.testing.waiting import eventually

RELEASE = "1.34"
PACKAGES = ("kubernetes-server", "kubernetes-client", "kubernetes-node")
WAIT_S = 300.0  # the programs of Kubernetes start slowly on a busy machine
API_PORT = 6443
PAGE = ROOT / "docs/operations/etcd/kubernetes.md"
CRI_SOCKET = "unix:///var/lib/no-runtime.sock"
KUBEADM_API = "kubeadm.k8s.io/v1beta4"
SUPER_ADMIN = "/etc/kubernetes/super-admin.conf"


def block_of_the_page(language: str, word: str) -> str:
    """Returns the one block of the guide that has this language and contains the word."""
    blocks = re.findall(rf"^```{language}\n(.*?)^```", PAGE.read_text("utf-8"), re.M | re.S)
    (found,) = (block for block in blocks if word in block)
    return str(found)


def _programs() -> Path:
    """Returns the folder with the programs of Kubernetes. The first call on a machine downloads
    them."""
    prefix = Path(tempfile.gettempdir()) / f"metastore-kubernetes-{RELEASE}-{os.getuid()}"
    prefix.mkdir(mode=0o700, exist_ok=True)
    assert prefix.lstat().st_uid == os.getuid(), f"{prefix} belongs to another user"
    with (prefix / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (prefix / "complete").exists():
            command = ["micromamba", "create", "--yes", "--quiet", "--prefix", str(prefix / "env")]
            command += ["--override-channels", "--channel", "conda-forge"]
            subprocess.run([*command, *(f"{name}={RELEASE}" for name in PACKAGES)], check=True)
            (prefix / "complete").touch()
    return prefix / "env" / "bin"


def _own_commands(folder: Path) -> Path:
    """Returns a folder with `metastore`, and with `etcd` as the image for kubeadm creates it."""
    folder.mkdir()
    python = shlex.quote(sys.executable)
    (folder / "metastore").write_text(f'#!/bin/sh\nexec {python} -P -m metastore.cli.main "$@"\n')
    (folder / "metastore").chmod(0o755)
    (step,) = re.findall("^RUN (.*)", (ROOT / "deploy/kubeadm/Containerfile").read_text(), re.M)
    assert step.count("/usr/local/bin/") == 2
    subprocess.run(["sh", "-ec", step.replace("/usr/local/bin/", "./")], cwd=folder, check=True)
    return folder


@contextmanager
def hosts(folder: Path, *names: str) -> Iterator[Sequence[Host]]:
    """Yields machines in one network. Skips the test if they or the programs are not available."""
    if shutil.which("micromamba") is None:
        pytest.skip("micromamba is missing, which installs Kubernetes from conda-forge")
    if machines.why_not():
        pytest.skip(machines.why_not())
    path = f"{_own_commands(folder / 'bin')}:{_programs()}:{os.environ['PATH']}"
    numbers = {name: number for number, name in enumerate(names, 1)}
    with Network(len(names)) as network, ExitStack() as stack:
        yield [
            stack.enter_context(closing(Host(name, numbers, network, folder / name, path)))
            for name in names
        ]


class Host:
    """One machine. The output of each process is in `NAME.log` in its folder."""

    def __init__(
        self, name: str, numbers: Mapping[str, int], network: Network, folder: Path, path: str
    ) -> None:
        self.name = name
        self.address = network.address(numbers[name])
        self.folder = folder
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self._network, self._number = network, numbers[name]
        self._machine = Machine(name, numbers, network, folder)
        self._environment = {"PATH": path, "HOME": str(folder)}
        # kubeadm looks for the default route, in /proc below its own root directory.
        self.run("ip", "route", "add", "default", "dev", "tun0")
        self.file("/proc/net/route").write_text(self.run("cat", "/proc/net/route"))

    def file(self, path: str) -> Path:
        """Returns where the test finds a file below /etc or /var/lib of this machine."""
        found = self.folder / path.removeprefix("/")
        found.parent.mkdir(parents=True, exist_ok=True)
        return found

    def log(self, name: str) -> str:
        return (self.folder / f"{name}.log").read_text(errors="replace")

    def start(self, name: str, command: Sequence[str], **variables: str) -> None:
        with (self.folder / f"{name}.log").open("wb") as log:
            self.processes[name] = subprocess.Popen(
                [*self._machine.command(), *command],
                env=self._environment | variables,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )

    def finish(self, name: str) -> str:
        """Waits for a process, which must succeed. Returns its output."""
        assert self.processes[name].wait(WAIT_S) == 0, self.log(name)
        return self.log(name)

    def run(self, *command: str) -> str:
        self.start("command", command)
        return self.finish("command")

    def start_kubeadm(self, arguments: str) -> None:
        self.start("kubeadm", ["kubeadm", f"--rootfs={self.folder}", *arguments.split()])

    def kubeadm(self, arguments: str) -> str:
        self.start_kubeadm(arguments)
        return self.finish("kubeadm")

    def write_config(self, cluster: Mapping[str, Any]) -> str:
        """Writes the file for `kubeadm init` on this machine. Returns the flag that names it."""
        init = {
            "apiVersion": KUBEADM_API,
            "kind": "InitConfiguration",
            "localAPIEndpoint": {"advertiseAddress": self.address},
            "nodeRegistration": {"name": self.name, "criSocket": CRI_SOCKET},
        }
        # Without a version, kubeadm would ask the internet. RSA keys take long to create.
        quick = {"kubernetesVersion": f"v{RELEASE}.0", "encryptionAlgorithm": "ECDSA-P256"}
        self.file("/etc/init.yaml").write_text(yaml.safe_dump_all([init, {**cluster, **quick}]))
        return "--config=/etc/init.yaml"

    def manifest(self, name: str) -> Any:
        """Returns a static pod, or None while kubeadm has not written it."""
        file = self.file(f"/etc/kubernetes/manifests/{name}.yaml")
        return yaml.safe_load(file.read_text()) if file.exists() else None

    def start_pod(self, name: str) -> None:
        (container,) = self.manifest(name)["spec"]["containers"]
        variables = {entry["name"]: entry["value"] for entry in container.get("env", ())}
        self.start(name, container["command"], **variables)

    def wait_for_probes(self, name: str) -> None:
        (container,) = self.manifest(name)["spec"]["containers"]
        ports = {port["name"]: port["containerPort"] for port in container["ports"]}
        for probe in (value["httpGet"] for key, value in container.items() if "Probe" in key):
            port = ports.get(probe["port"], probe["port"])
            url = f"{probe['scheme'].lower()}://{probe['host']}:{port}{probe['path']}"
            self.wait_for(name, url)

    def wait_for(self, process: str, url: str, tls: ssl.SSLContext | None = None) -> None:
        def succeeds() -> bool:
            assert self.processes[process].poll() is None, self.log(process)[-4000:]
            return self.request("GET", url, tls=tls)[0] == 200

        eventually(f"{url} succeeds on {self.name}", succeeds, WAIT_S)

    @contextmanager
    def open(
        self, method: str, url: str, body: object = None, tls: ssl.SSLContext | None = None
    ) -> Iterator[http.client.HTTPResponse]:
        """Sends a request from this machine, with `body` as JSON."""
        scheme, _, place, path = url.split("/", 3)
        host, port = place.split(":")
        with closing(http.client.HTTPConnection(place)) as connection:
            connection.sock = self._network.on(self._number, socket.socket)
            connection.sock.settimeout(WAIT_S)
            connection.sock.connect((host, int(port)))
            if scheme == "https:":
                connection.sock = (tls or tls_context()).wrap_socket(connection.sock)
            data = None if body is None else json.dumps(body)
            connection.request(method, f"/{path}", data, {"Content-Type": "application/json"})
            with connection.getresponse() as response:
                yield response

    def request(
        self, method: str, url: str, body: object = None, tls: ssl.SSLContext | None = None
    ) -> tuple[int, str]:
        """Returns the status and the body of the response. The status is 0 if there was none."""
        try:
            with self.open(method, url, body, tls) as response:
                return response.status, response.read().decode()
        except (OSError, http.client.HTTPException) as error:
            return 0, str(error)

    def close(self) -> None:
        for process in self.processes.values():
            process.kill()
            process.wait()
        self._machine.close()


def tls_context(*certificate: Path) -> ssl.SSLContext:
    """Returns a context that trusts every server, as the probes of the kubelet do."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    if certificate:
        context.load_cert_chain(*certificate)
    return context


class Api:
    """The kube-apiserver of a host, for its administrator."""

    def __init__(self, host: Host) -> None:
        (entry,) = yaml.safe_load(host.file(SUPER_ADMIN).read_text())["users"]
        parts = (entry["user"][f"client-{part}-data"] for part in ("certificate", "key"))
        host.file("/etc/admin.pem").write_bytes(b"".join(map(base64.b64decode, parts)))
        self.host = host
        self.url = f"https://{host.address}:{API_PORT}"
        self.tls = tls_context(host.file("/etc/admin.pem"))

    def text(self, path: str) -> str:
        """Returns the body of the first successful GET."""

        def body() -> str | None:
            status, text = self.host.request("GET", self.url + path, tls=self.tls)
            return text if status == 200 else None

        return eventually(f"GET {path} succeeds", body, WAIT_S)

    def get(self, path: str) -> Any:
        return json.loads(self.text(path))

    def create(self, path: str, resource: Mapping[str, Any]) -> None:
        """Repeats the request until the resource exists, as controllers do."""

        def exists() -> bool:
            status, text = self.host.request("POST", self.url + path, resource, self.tls)
            assert status in (0, 201, 409, 429) or status >= 500, text
            return status in (201, 409)

        eventually(f"POST {path} succeeds", exists, WAIT_S)
