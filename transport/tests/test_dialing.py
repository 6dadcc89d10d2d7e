"""Host names: resolved on a thread of their own, and every address of a name is tried."""

import shutil
import socket
import subprocess
import sys
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

import psutil
import pytest
import zmq

from metastore.testing.waiting import eventually
from metastore.transport import dialing
from metastore.transport.dialing import Dialing, HostNames, connect_socket
from metastore.transport.peers.peer_connection import DIAL_TIMEOUT_S
from metastore.transport.peers.peer_transport import PeerTransport
from metastore.transport.sockets import open_dealer, open_router

SIZES: dict[str, Any] = {"frame_bytes_max": 4096, "send_max": 5, "receive_max": 6}
NAMES = "127.0.0.1 localhost only-4 both\n::1 only-6 both\n"
WAIT_S = 20.0
needs_ipv6 = pytest.mark.skipif(
    all(one.address != "::1" for interface in psutil.net_if_addrs().values() for one in interface),
    reason="IPv6 is disabled",
)


@pytest.fixture
def answers(monkeypatch: pytest.MonkeyPatch) -> dict[str, list[str] | threading.Event]:
    """Returns the DNS server's answers for each name. For an event, the server answers only when
    the event is set, and then reports that the name does not exist.
    """
    found: dict[str, list[str] | threading.Event] = {}

    def getaddrinfo(host: str, *_: object, **__: object) -> list[Any]:
        answer = found.get(host)
        if isinstance(answer, threading.Event):
            answer.wait(WAIT_S)
        if not isinstance(answer, list):
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return [(0, 0, 0, "", (address, 0)) for address in answer]

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    monkeypatch.setattr(dialing, "FRESH_S", 0.0)
    monkeypatch.setattr(dialing, "SLOW_LOOKUP_S", 0.0)
    return found


def addresses_of(names: HostNames, host: str) -> tuple[str, ...]:
    lookup = names.look_up(host)
    lookup.wait(WAIT_S)
    return lookup.addresses()


def test_a_link_local_address_keeps_its_interface(monkeypatch: pytest.MonkeyPatch) -> None:
    found = [(socket.AF_INET6, 1, 6, "", ("fe80::1", 0, 0, 4))]
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: found)
    assert addresses_of(HostNames(), "node-1") == ("fe80::1%4",)


def test_without_a_dns_answer_the_previous_addresses_are_used(answers: Any) -> None:
    names = HostNames()
    answers["node-1"] = ["10.0.0.1"]
    addresses_of(names, "node-1")
    answers["node-1"] = silence = threading.Event()
    lookup = names.look_up("node-1")
    assert not lookup.is_done
    assert lookup.addresses() == ("10.0.0.1",)
    assert names.look_up("node-1") is lookup  # one thread for each name
    silence.set()
    lookup.wait(WAIT_S)
    assert "node-1 cannot be resolved: Name or service not known" in lookup.failure
    assert lookup.addresses() == ("10.0.0.1",)


def test_a_lookup_that_cannot_start_a_thread_fails_and_the_next_one_succeeds(
    answers: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    def start(thread: threading.Thread) -> None:
        raise RuntimeError("can't start new thread")

    answers["node-1"] = ["10.0.0.1"]
    names = HostNames()
    with monkeypatch.context() as patch:
        patch.setattr(threading.Thread, "start", start)
        assert "can't start new thread" in names.look_up("node-1").failure
    assert addresses_of(names, "node-1") == ("10.0.0.1",)


def test_the_lookup_of_an_invalid_name_fails() -> None:
    lookup = HostNames().look_up("a" * 64 + ".example")
    lookup.wait(WAIT_S)
    assert "cannot be resolved" in lookup.failure


def test_a_socket_is_connected_when_its_name_has_been_resolved(
    context: zmq.Context[Any], answers: Any
) -> None:
    router, address = open_router(context, "tcp://127.0.0.1:0", **SIZES)
    answers["slow-host"] = silence = threading.Event()
    endpoint = address.replace("127.0.0.1", "slow-host")
    with context.socket(zmq.DEALER) as dealer:
        dialing = Dialing(dealer, endpoint)
        dialing.proceed()
        assert not dialing.is_resolved
        silence.set()
        eventually("the connection fails", lambda: bool(dialing.failure))
        assert "slow-host cannot be resolved" in connect_socket(dealer, endpoint)
        answers["slow-host"] = ["127.0.0.1"]
        assert connect_socket(dealer, endpoint) == ""
        dealer.send(b"hello")
        assert router.poll(WAIT_S * 1000)


@pytest.mark.linux  # only Linux has the address 127.0.0.2
def test_a_connection_uses_the_address_of_a_name_at_which_a_process_listens(
    context: zmq.Context[Any], answers: Any
) -> None:
    router, address = open_router(context, "tcp://127.0.0.1:0", **SIZES)
    answers["two-addresses"] = ["127.0.0.2", "127.0.0.1"]
    endpoint = address.replace("127.0.0.1", "two-addresses")
    dealer = open_dealer(context, endpoint, routing_id=b"", **SIZES)
    dealer.setsockopt(zmq.SNDTIMEO, int(WAIT_S * 1000))
    dealer.send(b"hello")
    assert router.poll(WAIT_S * 1000)


@pytest.mark.extended  # waits for the connect timeout
@pytest.mark.linux  # like a firewall, Linux drops the packets to a listener with a full backlog
def test_a_name_with_several_addresses_does_not_wait_long_for_a_silent_one(
    context: zmq.Context[Any], answers: Any
) -> None:
    answers["firewalled"] = ["127.0.0.1", "127.0.0.2"]
    addresses_of(dialing.names, "firewalled")
    with (
        socket.create_server(("127.0.0.1", 0), backlog=0) as listener,
        socket.socket() as in_backlog,
        context.socket(zmq.DEALER) as dealer,
        dealer.get_monitor_socket(zmq.EVENT_CONNECT_RETRIED) as failures,
    ):
        in_backlog.connect(listener.getsockname())
        Dialing(dealer, f"tcp://firewalled:{listener.getsockname()[1]}")
        has_given_up = failures.poll(WAIT_S * 1000)
        dealer.disable_monitor()
    assert has_given_up


@needs_ipv6
@pytest.mark.parametrize("later", [["::1"], ["127.0.0.1", "::1"]], ids=["moved", "both"])
def test_a_peer_is_reached_though_its_name_led_to_another_node_before(
    node: Callable[..., PeerTransport], answers: Any, later: list[str]
) -> None:
    now = 0.0
    one = node(1, {}, clock=lambda: now)
    three = node(3, {1: one.address})
    port = three.address.rpartition(":")[2]
    answers["host-2"] = ["127.0.0.1"]
    one.set_members({2: [f"tcp://host-2:{port}"]}, {2: 0}, ())

    def is_refused() -> bool:
        one.tick()
        one.send(2, b"x")
        three.drain(100)
        return one.refusals == {2: "wrong node"}

    eventually("the peer is refused", is_refused)
    refused = None  # the last socket that was connected to node 3
    two = node(2, {1: one.address}, bind=f"tcp://[::1]:{port}")
    answers["host-2"] = later

    def is_heard() -> bool:
        nonlocal now, refused
        if is_refused() and one._links[2]._attempt.socket is not refused:
            refused = one._links[2]._attempt.socket
            now += DIAL_TIMEOUT_S
        return (1, b"x") in two.drain(100)

    eventually("the message arrives", is_heard)


@needs_ipv6
@pytest.mark.parametrize("host", ["127.0.0.1", "[::1]", "localhost"])
def test_a_socket_on_all_interfaces_accepts_ipv4_and_ipv6(
    context: zmq.Context[Any], host: str
) -> None:
    router, address = open_router(context, "tcp://*:0", **SIZES)
    port = address.rpartition(":")[2]
    dealer = open_dealer(context, f"tcp://{host}:{port}", routing_id=b"me", **SIZES)
    dealer.setsockopt(zmq.SNDTIMEO, 20_000)
    dealer.send(b"hello")
    assert router.poll(20_000)


# Requests a node's status, and a connection for a client's channel, with every name.
_PLAY = """
import sys, time, zmq, threading
from metastore.client.connections.sockets import SocketChannel
from metastore.client.cluster.status_client import ask_statuses
from metastore.transport.status_socket import StatusServer

with zmq.Context() as context:
    for bind, names in (
        ("tcp://127.0.0.1:*", ("only-4", "both", "127.0.0.1")),
        ("tcp://[::1]:*", ("only-6", "both", "[::1]")),
        ("tcp://both:*", ("both",)),
        ("tcp://only-6:*", ("only-6", "[::1]")),
        ("tcp://*:*", ("only-4", "only-6", "both", "127.0.0.1", "[::1]")),
    ):
        server = StatusServer(bind, lambda method: {"node_id": 1}, context, print)
        for name in names:
            address = f"tcp://{name}:{server.address.rpartition(':')[2]}"
            answer = ask_statuses(context, [address], 20.0)[address]
            assert answer == {"node_id": 1}, (bind, address, answer)
            deadline = time.monotonic() + 20
            while time.monotonic() < deadline:
                channel = SocketChannel(context, address, None)
                while not channel.monitor.poll(10) and time.monotonic() < deadline:
                    channel.dialing.proceed()
                is_broken = channel.check_broken()
                channel.close(0)
                if not is_broken:
                    break
            assert not is_broken, (bind, address)
        server.close()
print("all reached")
"""


def play(script: str, mounts: dict[str, Path]) -> str:
    """Runs the script in separate namespaces in which some files are replaced. Returns its
    output."""
    binds = " && ".join(f'mount --bind "{file}" {target}' for target, file in mounts.items())
    command = ["unshare", "-m", "-n", "sh", "-c", f'{binds} && ip link set lo up && exec "$@"', "-"]
    if not shutil.which("unshare") or subprocess.run([*command, "true"]).returncode:
        pytest.skip("namespaces need root, `unshare` and `ip`")
    done = subprocess.run(
        [*command, sys.executable, "-c", script], capture_output=True, text=True, timeout=100
    )
    assert not done.returncode, done.stderr
    return done.stdout


@pytest.mark.extended
@needs_ipv6
def test_names_with_ipv4_or_ipv6_addresses_are_reached(tmp_path: Path) -> None:
    hosts = tmp_path / "hosts"
    hosts.write_text(NAMES)
    assert play(_PLAY, {"/etc/hosts": hosts}) == "all reached\n"


# A DNS server never answers the query for a peer's name. Two other nodes must keep working.
_SILENT_SERVER = """
import socket, time, zmq
from metastore.transport.peers.peer_transport import PeerTransport

server = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
server.bind(("127.0.0.1", 53))
with zmq.Context() as context:
    one, two = (PeerTransport(1, n, n, 1, "tcp://127.0.0.1:0", context) for n in (1, 2))
    gone = "tcp://gone.example:7001"
    directories = {1: 1, 2: 2, 3: 3}
    one.set_members({2: [two.address], 3: [gone]}, directories, ())
    two.set_members({1: [one.address], 3: [gone]}, directories, ())
    server.settimeout(20)
    server.recv(1000)  # the question has been asked
    begun = last = time.monotonic()
    slowest = 0.0
    while time.monotonic() < begun + 3:
        one.tick()
        one.send(2, b"x")
        if two.drain(100):
            slowest = max(slowest, time.monotonic() - last)
            last = time.monotonic()
        time.sleep(0.01)
    slowest = max(slowest, time.monotonic() - last)
    one.close()
    two.close()
print("ok" if slowest < 1 else f"silent for {slowest:.1f} s")
"""


@pytest.mark.extended
def test_nodes_exchange_messages_while_a_dns_server_does_not_answer(tmp_path: Path) -> None:
    resolver, hosts = tmp_path / "resolv.conf", tmp_path / "hosts"
    resolver.write_text("nameserver 127.0.0.1\n")
    hosts.write_text("127.0.0.1 localhost\n")
    mounts = {"/etc/resolv.conf": resolver, "/etc/hosts": hosts}
    assert play(_SILENT_SERVER, mounts) == "ok\n"
