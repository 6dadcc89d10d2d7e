"""Tests anonymous access, with one row for each way to listen that SECURITY.md describes.

The callers are anonymous, and do not use MetaStore's client: they are curl, etcdctl, a plain ZeroMQ
socket, and a TCP socket that sends what a browser sends. Rows with a public address run in network
namespaces, with the caller on another host. test_every_port.py tries callers with credentials.
"""

import json
import os
import re
import shutil
import socket
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from itertools import product, takewhile
from pathlib import Path
from typing import NamedTuple

import pytest
import zmq
from zmq.utils.monitor import recv_monitor_message

from integration.etcd.etcd_starts import METASTORE, EtcdLike
from integration.etcd.gateway_calls import b64
from integration.support.certificates import Authority
from integration.support.etcd_tools import BINARIES
from integration.support.gateways import START_S
from integration.support.hardware.network import Network, why_not
from integration.support.node_processes import LOOPBACK
from metastore.cli.local.processes import LoggedProcess
from metastore.testing.waiting import eventually
from metastore.transport.addresses import parse_node_address
from metastore.transport.encryption.secret import create_secret_file
from metastore.transport.protocol import envelope, schema
from metastore.transport.protocol.operations import Operation
from metastore.transport.sockets import HANDSHAKE_FAILURES

pytestmark = pytest.mark.skipif(not shutil.which("curl"), reason="curl is missing")

# What an anonymous caller finds at a port
OPEN = "reads and writes"
DENIED = "requests are denied"
NO_HANDSHAKE = "the handshake fails"
UNREACHABLE = "the connection is refused"


class Refused(NamedTuple):
    """The command exits, with this advice."""

    advice: str


class Serves(NamedTuple):
    gateway: str
    client_port: str


class Row(NamedTuple):
    """`commands` are command lines without "metastore", separated by "&"."""

    commands: str
    expected: Refused | Serves
    tries_browser: bool = False


FLAG = "--secret-file secret"
VARIABLE = "METASTORE_SECRET_FILE=secret"
NODE = "serve --data-dir data --address 127.0.0.1:{ports}"
PUBLIC_NODE = "serve --data-dir data --address {host}:{ports}"
HTTP = "--etcd http://{host}:{gateway}"
TLS = "--etcd-cert-file tls.pem --etcd-key-file tls-key.pem"
HTTPS = "--etcd https://{host}:{gateway} " + TLS
# The callers use IPv4, which [::] must accept too.
WILDCARD_HTTPS = "--etcd https://[::]:{gateway} " + TLS
METRICS_TLS = "--metrics-cert-file tls.pem --metrics-key-file tls-key.pem"
METRICS = "--metrics https://{host}:{metrics} " + METRICS_TLS
WILDCARD_METRICS = "--metrics https://[::]:{metrics} " + METRICS_TLS
ETCD = "etcd --listen-peer-urls http://{host}:{peer} --listen-client-urls "
ETCD_HTTP = ETCD + "http://{host}:{gateway}"
ETCD_HTTPS = ETCD + "https://{host}:{gateway} --cert-file tls.pem --key-file tls-key.pem"
GATEWAY = "gateway --node 127.0.0.1:{ports} --listen "
GATEWAY_HTTP = GATEWAY + "http://{host}:{gateway}"
GATEWAY_HTTPS = GATEWAY + "https://{host}:{gateway} --cert-file tls.pem --key-file tls-key.pem"
LOCAL = "local --nodes 1 --etcd --data-dir local"

EVERYBODY = Serves(gateway=OPEN, client_port=OPEN)
NOBODY = Serves(gateway=DENIED, client_port=NO_HANDSHAKE)

ON_LOOPBACK = {
    "serve": Row(f"{NODE} {HTTP} {METRICS}", EVERYBODY, tries_browser=True),
    "serve, flag": Row(f"{NODE} {HTTP} {FLAG}", NOBODY),
    "serve, global flag": Row(f"{FLAG} {NODE} {HTTP}", NOBODY),
    "serve, https, variable": Row(f"{VARIABLE} {NODE} {HTTPS}", NOBODY),
    "etcd, global flag": Row(f"{FLAG} {ETCD_HTTP}", NOBODY),
    "gateway, https": Row(f"{NODE} & {GATEWAY_HTTPS}", EVERYBODY),
    "gateway, global flag": Row(f"{NODE} {FLAG} & {FLAG} {GATEWAY_HTTP}", NOBODY),
    "gateway, variable": Row(f"{NODE} {FLAG} & {VARIABLE} {GATEWAY_HTTP}", NOBODY),
    "local, secret": Row(f"{LOCAL} --secret", NOBODY),
    "local, global flag": Row(f"{FLAG} {LOCAL}", Refused("does not take --secret-file")),
    "local, variable of another cluster": Row(f"{VARIABLE} {LOCAL}", EVERYBODY),
}
FROM_ANOTHER_HOST = {
    "serve": Row(PUBLIC_NODE, Refused("insecure = true")),
    "serve, insecure": Row(f"{PUBLIC_NODE} {HTTP} --insecure", EVERYBODY),
    "serve, http": Row(f"{NODE} {HTTP}", Refused("insecure_plaintext = true")),
    "serve, http, flag": Row(f"{NODE} {HTTP} {FLAG}", Refused("insecure_plaintext = true")),
    "serve, http, flag, insecure": Row(f"{PUBLIC_NODE} {HTTP} {FLAG} --insecure", NOBODY),
    "serve, https": Row(f"{NODE} {HTTPS}", Refused("etcd_insecure_anonymous = true")),
    "serve, https, flag": Row(f"{PUBLIC_NODE} {WILDCARD_HTTPS} {WILDCARD_METRICS} {FLAG}", NOBODY),
    "serve, https, CA": Row(
        f"{NODE} {HTTPS} --etcd-trusted-ca-file ca.pem", Serves(NO_HANDSHAKE, UNREACHABLE)
    ),
    "serve, https, anonymous": Row(
        f"{NODE} {HTTPS} --etcd-insecure-anonymous", Serves(OPEN, UNREACHABLE)
    ),
    "serve, https, flag, anonymous": Row(
        f"{PUBLIC_NODE} {HTTPS} {FLAG} --etcd-insecure-anonymous", Serves(OPEN, NO_HANDSHAKE)
    ),
    "etcd, http": Row(ETCD_HTTP, Serves(OPEN, DENIED)),
    "etcd, https": Row(ETCD_HTTPS, Serves(OPEN, DENIED)),
    "etcd, https, CA": Row(f"{ETCD_HTTPS} --trusted-ca-file ca.pem", Serves(NO_HANDSHAKE, DENIED)),
    "etcd, https, variable": Row(f"{VARIABLE} {ETCD_HTTPS}", NOBODY),
    "gateway, http": Row(GATEWAY_HTTP, Refused("pass --insecure")),
    "gateway, http, insecure": Row(
        f"{NODE} & {GATEWAY_HTTP} --insecure", Serves(OPEN, UNREACHABLE)
    ),
    "gateway, https": Row(GATEWAY_HTTPS, Refused("--insecure-anonymous")),
    "gateway, https, flag": Row(
        f"{NODE} {FLAG} & {GATEWAY_HTTPS} {FLAG}", Serves(DENIED, UNREACHABLE)
    ),
    "local": Row(LOCAL, Serves(UNREACHABLE, UNREACHABLE)),
}

SERVER, CALLER = 1, 2  # hosts of the network
READY = "ready to serve client requests"
VALUE = "planted"
CURL_CANNOT_CONNECT = 7
# Without the settings and proxies of whoever runs the tests
ENVIRONMENT = {
    name: value
    for name, value in os.environ.items()
    if not name.startswith(("METASTORE_", "ETCD")) and not name.lower().endswith("_proxy")
}


class Site:
    """The files, addresses and processes of one row."""

    def __init__(self, folder: Path, stack: ExitStack, network: Network | None) -> None:
        self._folder = folder
        self._stack = stack
        self._on_server = network.command(SERVER) if network else []
        self._on_caller = network.command(CALLER) if network else []
        self.context = stack.enter_context(network.context(CALLER) if network else zmq.Context())
        self.host = network.address(SERVER) if network else LOOPBACK
        # `metastore etcd` derives its ports from the peer port, so all rows use such ports.
        planner = EtcdLike(folder)
        planner.place("node")
        self.ports = planner.sockets("node").ports
        self.gateway_port = planner.free_port([0])
        self.metrics_port = planner.free_port([0])
        create_secret_file(folder / "secret")
        Authority(folder).issue(folder, "tls")

    def start(self, line: str) -> LoggedProcess:
        words = line.format(
            host=self.host,
            ports="+".join(map(str, self.ports)),
            peer=self.ports[0],
            gateway=self.gateway_port,
            metrics=self.metrics_port,
        ).split()
        variables = list(takewhile(lambda word: "=" in word, words))
        command = [*self._on_server, "env", *variables, *METASTORE, *words[len(variables) :]]
        log = self._folder / "commands.log"
        process = LoggedProcess(command, log, cwd=self._folder, env=ENVIRONMENT)
        self._stack.callback(process.wait, START_S)
        self._stack.callback(process.terminate)
        return process

    def logs(self) -> str:
        return "".join(log.read_text() for log in self._folder.rglob("*.log"))

    def read_local_ports(self) -> None:
        """Switches to the ports that `metastore local` has chosen."""
        (node,) = json.loads((self._folder / "local" / "cluster.json").read_text())["nodes"]
        self.ports = parse_node_address(node["address"]).ports
        self.gateway_port = int(node["etcd"].rpartition(":")[2])

    def curl(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        return self._call("curl", "--disable", "--silent", "--show-error", "--insecure", *arguments)

    def etcdctl(self, url: str, *arguments: str) -> str:
        options = [f"--endpoints={url}", "--command-timeout=30s", "--dial-timeout=30s"]
        if url.startswith("https:"):  # etcdctl ignores the second option without the first
            options += ["--cacert=ca.pem", "--insecure-skip-tls-verify"]
        done = self._call(str(BINARIES / "etcdctl"), *options, *arguments)
        return done.stdout + done.stderr

    def _call(self, *command: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [*self._on_caller, *command],
            cwd=self._folder,
            env=ENVIRONMENT,
            capture_output=True,
            text=True,
            timeout=START_S,
            check=False,
        )


def try_gateway(site: Site, url: str) -> str:
    """Writes and reads a key with JSON and with gRPC, which must have the same outcome."""
    key = {"key": b64("json")}
    put = site.curl(f"{url}/v3/kv/put", "--data", json.dumps(key | {"value": b64(VALUE)}))
    if put.returncode == CURL_CANNOT_CONNECT:
        return UNREACHABLE
    if put.returncode:
        trusted = site.curl(f"{url}/version", "--cert", "tls.pem", "--key", "tls-key.pem")
        assert "etcdserver" in trusted.stdout, (put.stderr, trusted.stderr)
        return NO_HANDSHAKE
    json_get = site.curl(f"{url}/v3/kv/range", "--data", json.dumps(key)).stdout
    grpc_put = site.etcdctl(url, "put", "grpc", VALUE)
    grpc_get = site.etcdctl(url, "get", "grpc")
    if b64(VALUE) in json_get and VALUE in grpc_get:
        return OPEN
    for reply in (put.stdout, json_get, grpc_put, grpc_get):
        assert "requires a token" in reply
    return DENIED


def frame_of(operation: Operation) -> bytes:
    return envelope.Request(1, 0, schema.encode_request([operation]), True).encode()


def try_client_port(site: Site) -> str:
    """Writes and reads a key with a ZeroMQ socket that has no keys."""
    failures = HANDSHAKE_FAILURES | zmq.EVENT_DISCONNECTED | zmq.EVENT_CLOSED
    with (
        site.context.socket(zmq.DEALER) as dealer,
        dealer.get_monitor_socket(failures) as monitor,
        ExitStack() as stack,
    ):
        stack.callback(dealer.disable_monitor)
        dealer.linger = 0
        dealer.connect(f"tcp://{site.host}:{site.ports[1]}")
        replies = []
        for operation in (schema.put(b"zmq", VALUE.encode()), schema.range_(b"zmq")):
            with suppress(zmq.Again):  # the handshake has failed already
                dealer.send(frame_of(operation), zmq.NOBLOCK)
            readable, _, _ = zmq.select([dealer, monitor], [], [], START_S)
            if dealer not in readable:
                event = recv_monitor_message(monitor, zmq.NOBLOCK)["event"]
                return UNREACHABLE if event == zmq.EVENT_CLOSED else NO_HANDSHAKE
            replies.append(b"".join(dealer.recv_multipart()))
    if VALUE.encode() in replies[-1]:
        return OPEN
    assert all(b"permission_denied" in reply for reply in replies), replies
    return DENIED


def check_browser_is_rejected(site: Site, url: str) -> None:
    """Sends the POST of a foreign web page to the four ZeroMQ ports and to the gateway."""
    origin = "Origin: https://evil.example"
    put = frame_of(schema.put(b"browser", VALUE.encode()))
    # In ZMTP 1.0, a frame is a length, a byte of flags, and data. The padding is read as frames of
    # three bytes, so one of three lengths aligns the put, wherever the frames of the head end.
    for port, padding in product(site.ports, (300, 301, 302)):
        body = b"\x02" * padding + bytes([len(put) + 1, 0]) + put
        head = f"POST / HTTP/1.1\r\nHost: {site.host}\r\n{origin}\r\nContent-Length: {len(body)}"
        with socket.create_connection((site.host, port), timeout=20) as browser:
            browser.sendall(f"{head}\r\n\r\n".encode() + body)
            with suppress(ConnectionResetError):
                while browser.recv(4096):  # times out unless the node closes the connection
                    pass
    item = json.dumps({"key": b64("browser"), "value": b64(VALUE)})
    assert "cross-origin" in site.curl(f"{url}/v3/kv/put", "-H", origin, "--data", item).stdout
    assert site.etcdctl(url, "get", "browser") == ""


def check_metrics_are_readable(site: Site) -> None:
    """Like Prometheus, curl prefers HTTP/2 if the server offers it."""
    page = site.curl("--http2", f"https://{site.host}:{site.metrics_port}/metrics")
    assert "etcd_server_has_leader" in page.stdout, page.stderr
    assert VALUE not in page.stdout


@pytest.fixture
def site(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Site]:
    is_public = request.param == "public"
    if is_public and why_not():
        pytest.skip(why_not())
    with ExitStack() as stack:
        yield Site(tmp_path, stack, stack.enter_context(Network(2)) if is_public else None)


@pytest.mark.parametrize(
    ("site", "row"),
    [
        pytest.param(place, row, id=f"{place}: {name}")
        for place, rows in (("loopback", ON_LOOPBACK), ("public", FROM_ANOTHER_HOST))
        for name, row in rows.items()
    ],
    indirect=["site"],
)
def test_an_anonymous_caller_gets_in_only_where_the_policy_says_so(site: Site, row: Row) -> None:
    processes = [site.start(line) for line in row.commands.split("&")]

    def exit_codes() -> list[int]:
        return [process.returncode for process in processes if process.poll() is not None]

    eventually("the start ends", lambda: exit_codes() or READY in site.logs(), START_S)
    if isinstance(row.expected, Refused):
        assert exit_codes() == [2]
        assert row.expected.advice in site.logs()
        return
    assert not exit_codes(), site.logs()
    if LOCAL in row.commands:
        site.read_local_ports()
    scheme = "https" if re.search(r"https://\S+{gateway}", row.commands) else "http"
    url = f"{scheme}://{site.host}:{site.gateway_port}"
    assert Serves(try_gateway(site, url), try_client_port(site)) == row.expected
    if "--metrics" in row.commands:
        check_metrics_are_readable(site)
    if row.tries_browser:
        check_browser_is_rejected(site, url)
