"""Every listening port, gRPC method and HTTP route, for each way to start a node.

The kernel lists the ports, and the gateway its methods. Each is tried by a stranger, by a reader of
a/, and by a tenant of b/. The owner of a/ has a key and a lease. With a secret, the callers have
tokens, and etcd's auth is off. Without one, they have passwords, and auth is on.
test_every_operation.py tries the operations of the client socket.
"""

import urllib.request
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import msgpack
import psutil
import pytest
import zmq

from integration.etcd.etcd_starts import EtcdLike
from integration.etcd.gateway_calls import Calls, b64
from integration.support.etcd_tools import done
from integration.support.gateways import START_S, is_healthy
from integration.support.node_processes import LOOPBACK
from integration.support.opened_folders import Programs, node_of
from integration.support.tenants import add_token
from metastore import Client
from metastore.cli.local import layout, processes
from metastore.dashboard.page_server import PageServer
from metastore.embedded.files import SOCKET, STATUS, read_last_start
from metastore.etcd.metrics import Metrics
from metastore.etcd.web.browsers import BrowserRules
from metastore.etcd.web.health import HealthPages
from metastore.etcd.web.paths import PATHS, PREFIXES
from metastore.node.storage.identity import IDENTITY_FILE, read_identity
from metastore.testing import LocalCluster
from metastore.testing.ports import free_ports
from metastore.testing.waiting import eventually
from metastore.transport.addresses import NodeAddress, parse_node_address
from metastore.transport.encryption.curve_keys import Keys, new_keys
from metastore.transport.encryption.secret import create_secret_file, read_secret_file
from metastore.transport.encryption.tokens import Token, format_url
from metastore.transport.peers.peer_header import Header, encode_header
from metastore.transport.protocol import envelope, member_ops, schema
from metastore.transport.protocol.member_ops import MoveLeader
from metastore.transport.protocol.operations import Operation
from metastore.transport.snapshots.snapshot_frames import encode_offer
from metastore.transport.sockets import HANDSHAKE_FAILURES

HIDDEN, LEASE = "hidden-value", "7"
KEY, NAME = b64("a/hidden-key"), b64("a/line")
# The impostor has a token of the right form, which the cluster does not know.
ALL = {"stranger", "impostor", "reader", "tenant"}
USERS, READER, NOBODY = {"reader", "tenant"}, {"reader"}, set[str]()
DENIALS = ("permission denied", "user name is empty", "requires a token", "invalid auth token")


class Rule(NamedTuple):
    """`without_secret` are the callers if they differ for `metastore etcd` without a secret."""

    request: dict[str, Any]
    allowed: set[str] = NOBODY
    without_secret: set[str] | None = None


_LEADER = {"leader": {"name": NAME, "key": KEY, "rev": "1", "lease": LEASE}}
METHODS = {
    "KV.Range": Rule({"key": KEY}, READER),
    "KV.RangeStream": Rule({"key": KEY}, READER),
    "KV.Put": Rule({"key": KEY}),
    "KV.DeleteRange": Rule({"key": KEY}),
    "KV.Txn": Rule({"success": [{"request_put": {"key": KEY}}]}),
    "KV.Compact": Rule({"revision": "1"}),
    "Watch.Watch": Rule({"create_request": {"key": KEY}}, READER),
    "Lease.LeaseGrant": Rule({"TTL": "60"}, {"tenant"}, USERS),
    "Lease.LeaseRevoke": Rule({"ID": LEASE}),
    "Lease.LeaseKeepAlive": Rule({"ID": LEASE}),
    "Lease.LeaseTimeToLive": Rule({"ID": LEASE, "keys": True}, READER),
    "Lease.LeaseLeases": Rule({}),
    "Cluster.MemberList": Rule({}, USERS),
    "Cluster.MemberAdd": Rule({"peerURLs": ["http://192.0.2.1:1"]}),
    "Cluster.MemberRemove": Rule({"ID": "9"}),
    "Cluster.MemberUpdate": Rule({"ID": "9"}),
    "Cluster.MemberPromote": Rule({"ID": "9"}),
    "Maintenance.Status": Rule({}, USERS),
    "Maintenance.Alarm": Rule({"action": "ACTIVATE", "alarm": "CORRUPT"}),
    "Maintenance.Defragment": Rule({}),
    "Maintenance.Hash": Rule({}),
    "Maintenance.HashKV": Rule({}),
    "Maintenance.Snapshot": Rule({}),
    "Maintenance.MoveLeader": Rule({"targetID": "1"}),
    "Maintenance.Downgrade": Rule({}, USERS),  # never changes anything
    "Auth.Authenticate": Rule({"name": "owner", "password": "wrong"}, ALL),
    "Auth.AuthEnable": Rule({}),
    "Auth.AuthDisable": Rule({}),
    "Auth.AuthStatus": Rule({}),
    "Auth.UserAdd": Rule({"name": "new"}),
    "Auth.UserGet": Rule({"name": "reader"}, READER),
    "Auth.UserList": Rule({}),
    "Auth.UserDelete": Rule({"name": "owner"}),
    "Auth.UserChangePassword": Rule({"name": "owner"}),
    "Auth.UserGrantRole": Rule({"user": "reader", "role": "root"}),
    "Auth.UserRevokeRole": Rule({"name": "owner", "role": "owner"}),
    "Auth.RoleAdd": Rule({"name": "new"}),
    "Auth.RoleGet": Rule({"role": "reader"}, READER),
    "Auth.RoleList": Rule({}),
    "Auth.RoleDelete": Rule({"role": "owner"}),
    "Auth.RoleGrantPermission": Rule({"name": "tenant", "perm": {"key": KEY}}),
    "Auth.RoleRevokePermission": Rule({"role": "owner", "key": KEY}),
    "Lock.Lock": Rule({"name": NAME, "lease": LEASE}),
    "Lock.Unlock": Rule({"key": KEY}),
    "Election.Campaign": Rule({"name": NAME, "lease": LEASE}),
    "Election.Proclaim": Rule(_LEADER),
    "Election.Resign": Rule(_LEADER),
    "Election.Leader": Rule({"name": NAME}, READER),
    "Election.Observe": Rule({"name": NAME}, READER),
    "Health.Check": Rule({}, ALL),
    "Health.Watch": Rule({}, ALL),
    "ServerReflection.ServerReflectionInfo": Rule({"list_services": ""}, ALL),
}
_CHECKS = ("data_corruption", "serializable_read", "linearizable_read", "non_learner")
PROBES = {"/version", "/health", "/livez", "/livez/serializable_read", "/readyz"}
PROBES |= {f"/readyz/{check}" for check in _CHECKS}
DASHBOARD = {
    "api/overview": Rule({}, USERS),
    "api/time_series": Rule({}, USERS),
    "api/space": Rule({}, USERS),
    "api/folder": Rule({"prefix": b64("a/")}, READER),
    "api/key": Rule({"key": KEY}, READER),
    "api/change": Rule({"key": KEY, "revision": "0", "value": ""}),
    "api/jobs": Rule({"prefix": b64("a/")}, READER),
    # The reader may learn that there is no such job.
    "api/job": Rule(
        {"namespace": b64("a/"), "name": KEY, "kind": "once", "action": "remove"}, READER
    ),
    "api/queue": Rule({"namespace": b64("a/"), "name": KEY, "id": "1", "action": "discard"}),
    "api/message": Rule({"namespace": b64("a/"), "name": KEY, "id": "1"}, READER),
    "api/messages": Rule({"namespace": b64("a/"), "name": KEY, "state": "ready"}, READER),
    "api/locks": Rule({"prefix": b64("a/")}, READER),
    "api/session": Rule({}, USERS),
    "api/transfer": Rule({"node_id": "1"}),
}


def short(name: str) -> str:
    return ".".join(name.split(".")[-2:])


@dataclass
class Started:
    """A running node with the ports that its settings name, and the credentials of the callers."""

    pid: int
    sockets: NodeAddress
    gateway: str
    metrics: list[str]
    data_dir: Path
    secret_file: Path | None
    keys: dict[str, Keys] = field(default_factory=lambda: {"impostor": new_keys()})
    tokens: dict[str, str] = field(default_factory=dict)

    @property
    def cluster_key(self) -> str:
        file = self.secret_file
        return new_keys().public if file is None else read_secret_file(file)[0].server.public

    def check(self, what: str, rule: Rule, ask: Callable[[str], object]) -> None:
        """Checks that exactly the callers of the rule are served. `ask` takes a token."""
        has_other_rule = self.secret_file is None and rule.without_secret is not None
        replies = {caller: str(ask(self.tokens.get(caller, ""))) for caller in ALL}
        served = {c for c, reply in replies.items() if not any(d in reply for d in DENIALS)}
        assert served == (rule.without_secret if has_other_rule else rule.allowed), (what, replies)


def _urls(count: int) -> list[str]:
    return [f"http://{LOOPBACK}:{port}" for port in free_ports(count)]


def start_serve(folder: Path, stack: ExitStack) -> Started:
    metrics = _urls(2)
    settings = {"metrics": metrics[0], "etcd_metrics": metrics[1]}
    cluster = LocalCluster(1, etcd=True, secret=True, folder=folder, settings=settings)
    stack.enter_context(cluster)
    sockets, gateway = parse_node_address(cluster.endpoint(1)), cluster.etcd_endpoints[0]
    return Started(cluster.pid(1), sockets, gateway, metrics, folder, cluster.secret_file)


def start_local(folder: Path, stack: ExitStack) -> Started:
    options = ("--nodes", 1, "--secret", "--etcd", "--detach", "--data-dir", folder)
    done("metastore", "local", *options)
    laid = layout.read(folder)
    assert laid is not None
    stack.callback(processes.stop, laid.nodes)
    (node,) = laid.nodes
    sockets = parse_node_address(node.address)
    return Started(node.pid, sockets, node.etcd, [], folder, Path(laid.secret_file))


def start_folder(folder: Path, stack: ExitStack) -> Started:
    programs, (gateway,) = stack.enter_context(closing(Programs(folder))), _urls(1)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("METASTORE_ETCD", gateway)
        programs.open()
    last, pid = read_last_start(programs.folder), node_of(programs.folder).pid
    sockets = parse_node_address(last.address)
    return Started(pid, sockets, gateway, [], folder, Path(last.secret_file))


def start_etcd(folder: Path, stack: ExitStack, secret_file: Path | None = None) -> Started:
    etcds = stack.enter_context(EtcdLike(folder))
    etcds.place("a")
    metrics = [f"http://{LOOPBACK}:{etcds.free_port([0])}"]
    variables = [("METASTORE_SECRET_FILE", str(secret_file or ""))]
    etcds.start("a", "--listen-metrics-urls", *metrics, environment=variables)
    pid, gateway = etcds.processes["a"].pid, etcds.clients["a"]
    return Started(pid, etcds.sockets("a"), gateway, metrics, folder, secret_file)


def start_etcd_with_secret(folder: Path, stack: ExitStack) -> Started:
    create_secret_file(folder / "secret")
    return start_etcd(folder, stack, folder / "secret")


def add_users(node: Started, calls: Calls) -> None:
    grants = {"reader": ("read", "a/"), "tenant": ("write", "b/"), "owner": ("write", "a/")}
    if node.secret_file is not None:
        with Client([str(node.sockets)], secret_file=node.secret_file) as admin:
            for user, (right, prefix) in grants.items():
                node.keys[user] = add_token(admin, user, **{right: prefix})
    for user, keys in node.keys.items():
        node.tokens[user] = format_url(Token(keys, (node.cluster_key,)), ["a"])
    if node.secret_file is not None:
        return

    def auth(method: str, **request: Any) -> Any:
        return calls.call(f"etcdserverpb.Auth.{method}", request)

    for user, (right, prefix) in {**grants, "root": ("read", "a/")}.items():
        keys_of_role = {"key": b64(prefix), "range_end": b64(prefix.replace("/", "0"))}
        kind = "READ" if right == "read" else "READWRITE"
        auth("UserAdd", name=user, password="pw")
        auth("RoleAdd", name=user)
        auth("RoleGrantPermission", name=user, perm={"permType": kind, **keys_of_role})
        auth("UserGrantRole", user=user, role=user)
    auth("AuthEnable")
    node.tokens |= {u: auth("Authenticate", name=u, password="pw")["token"] for u in grants}


@pytest.fixture(
    scope="module",
    params=[start_serve, start_local, start_folder, start_etcd, start_etcd_with_secret],
)
def node(request: Any, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Started]:
    with ExitStack() as stack:
        started: Started = request.param(tmp_path_factory.mktemp("node"), stack)
        eventually("the gateway serves", lambda: is_healthy(started.gateway), START_S)
        calls = stack.enter_context(closing(Calls(started.gateway)))
        add_users(started, calls)
        for name, body in (
            ("etcdserverpb.Lease.LeaseGrant", {"ID": LEASE, "TTL": "600"}),
            ("etcdserverpb.KV.Put", {"key": KEY, "value": b64(HIDDEN), "lease": LEASE}),
            ("v3electionpb.Election.Campaign", {"name": NAME, "lease": LEASE}),
        ):
            assert "header" in calls.call(name, body, started.tokens["owner"])
        yield started


@pytest.fixture
def calls(node: Started) -> Iterator[Calls]:
    with closing(Calls(node.gateway)) as made:
        yield made


def exchange(node: Started, address: str, caller: str, *frames: bytes) -> bytes | None:
    """Returns the reply of a ZeroMQ socket, or None if the handshake fails. The stranger has no
    keys. Without a secret, nobody has any."""
    with zmq.Context.instance().socket(zmq.DEALER) as socket:
        socket.linger, socket.reconnect_ivl = 0, -1
        if node.secret_file is not None and caller != "stranger":
            socket.curve_publickey = node.keys[caller].public.encode()
            socket.curve_secretkey = node.keys[caller].secret.encode()
            socket.curve_serverkey = node.cluster_key.encode()
        with socket.get_monitor_socket(HANDSHAKE_FAILURES | zmq.EVENT_DISCONNECTED) as monitor:
            socket.connect(address)
            with suppress(zmq.Again):  # the handshake has failed already
                socket.send_multipart(frames, zmq.NOBLOCK)
            readable = zmq.select([socket, monitor], [], [], 20)[0]
            socket.disable_monitor()
            assert readable, (address, caller)
            return b"".join(socket.recv_multipart()) if socket in readable else None


def test_the_node_listens_only_at_the_ports_that_these_tests_try(node: Started) -> None:
    parent = psutil.Process(node.pid)
    found = {
        (connection.type.name, connection.laddr)
        for process in (parent, *parent.children(recursive=True))
        for connection in process.net_connections("all")
        if connection.laddr and not connection.raddr
    }
    if read_last_start(node.data_dir / "data").address:
        # Files in a folder that only its owner can enter. The server's ends of connections, which
        # have the same name, look alike.
        found -= {("SOCK_STREAM", name) for name in (SOCKET, STATUS)}
    urls = (node.gateway, *node.metrics)
    ports = (*node.sockets.ports, *(int(url.rpartition(":")[2]) for url in urls))
    assert found == {("SOCK_STREAM", (LOOPBACK, port)) for port in ports}


def test_the_client_socket_serves_only_the_reader(node: Started) -> None:
    def request(operation: Operation, is_forwarded: bool = False) -> bytes:
        return envelope.Request(1, 0, schema.encode_request([operation]), is_forwarded).encode()

    read = request(schema.range_(b"a/hidden-key"))
    others = [request(schema.put(b"a/k", b""), is_forwarded) for is_forwarded in (False, True)]
    others += [request(MoveLeader(0)), envelope.BackupRequest(1).encode()]
    others += [envelope.WatchRequest(1, b"c").encode(), request(member_ops.member_change([(4, 1)]))]
    for caller in ALL:
        reply = exchange(node, node.sockets.client, caller, read) or b""
        assert (HIDDEN.encode() in reply) == (caller == "reader" and node.secret_file is not None)
        for frame in others:
            refusal = exchange(node, node.sockets.client, caller, frame)
            assert refusal is None or b"permission_denied" in refusal, (caller, frame)


def test_the_other_sockets_show_strangers_no_data_and_no_directory_id(node: Started) -> None:
    (file,) = node.data_dir.rglob(IDENTITY_FILE)
    identity = read_identity(file)
    header = encode_header(Header(identity.cluster_id, 9, 9, 1))
    hidden = (b"hidden", identity.directory_id.to_bytes(8, "big"))
    for address, frames in (
        (node.sockets.status, [msgpack.packb({"method": "status"})]),
        (node.sockets.peer, [header, b"x"]),
        (node.sockets.snapshot, [header, encode_offer(1, 1, bytes(32), {})]),
    ):
        replies = {caller: exchange(node, address, caller, *frames) for caller in ALL}
        served = {c for c, reply in replies.items() if reply and b"permission_denied" not in reply}
        if node.secret_file is not None:
            assert served == (USERS if address == node.sockets.status else NOBODY)
        else:  # etcd's peer port answers everybody, too
            assert served == ALL
            assert not any(text in (replies["stranger"] or b"") for text in hidden), address


def test_every_grpc_method_serves_only_the_callers_of_its_rule(node: Started, calls: Calls) -> None:
    names = calls.methods()
    assert set(map(short, names)) == set(METHODS)
    for name in names:
        rule = METHODS[short(name)]
        node.check(name, rule, partial(calls.call, name, rule.request))


def test_every_http_route_serves_only_the_callers_of_its_rule(node: Started, calls: Calls) -> None:
    node_client: Any = None
    assert set(HealthPages(node_client, Metrics()).pages()) == PROBES
    assert set(PageServer(node_client, BrowserRules())._replies) == set(DASHBOARD)
    routes = {f"/dashboard/{name}": rule for name, rule in DASHBOARD.items()}
    for method, paths in PATHS.items():
        rule = METHODS[short(".".join(method))]
        routes |= {PREFIXES[0] + path: rule for path in paths}
    # The other prefixes have the same handlers.
    routes |= {f"{prefix}/kv/put": METHODS["KV.Put"] for prefix in PREFIXES}
    for path, rule in routes.items():
        node.check(path, rule, partial(calls.fetch, path, rule.request))
    scrapers = USERS if node.secret_file else USERS | {"stranger"}
    node.check("metrics", Rule({}, scrapers), partial(calls.fetch, "/metrics", None))
    assert {calls.fetch(path)[0] for path in (*PROBES, "/dashboard/")} == {200}
    (found,) = calls.call("etcdserverpb.KV.Range", {"key": KEY}, node.tokens["owner"])["kvs"]
    assert (found["value"], found["version"]) == (b64(HIDDEN), "1")


def test_the_metrics_ports_serve_no_calls_and_no_data(node: Started) -> None:
    for url in node.metrics:
        with urllib.request.urlopen(f"{url}/metrics", timeout=20) as page:
            assert b"hidden" not in page.read()
        with closing(Calls(url)) as calls:
            token = node.tokens["reader"]
            assert "message" in calls.call("etcdserverpb.KV.Range", {"key": KEY}, token)
            for path in ("/v3/kv/range", "/dashboard/api/overview"):
                assert calls.fetch(path, {"key": KEY}, token)[0] in (404, 405)
