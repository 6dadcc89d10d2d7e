"""One address names the four sockets of a node."""

import pytest

from metastore.transport.addresses import (
    NodeAddress,
    address_for_client,
    parse_listen_address,
    parse_node_address,
)
from metastore.transport.errors import BadAddress


@pytest.mark.parametrize(
    ("text", "sockets", "shown"),
    [
        ("a", "a:7001 a:7002 a:7003 a:7004", "a:7001"),
        ("tcp://a", "a:7001 a:7002 a:7003 a:7004", "a:7001"),
        ("tcp://10.0.0.1:1", "10.0.0.1:1 10.0.0.1:2 10.0.0.1:3 10.0.0.1:4", "10.0.0.1:1"),
        ("[::1]", "[::1]:7001 [::1]:7002 [::1]:7003 [::1]:7004", "[::1]:7001"),
        ("a:65532", "a:65532 a:65533 a:65534 a:65535", "a:65532"),
        ("a:1+2+3+4", "a:1 a:2 a:3 a:4", "a:1"),
        ("a:9+5+7+1", "a:9 a:5 a:7 a:1", "a:9+5+7+1"),
        ("a:1+b:2+[::1]:3+4", "a:1 b:2 [::1]:3 a:4", "a:1+b:2+[::1]:3+4"),
    ],
)
def test_an_address_gives_four_sockets_and_is_shown_in_its_shortest_form(
    text: str, sockets: str, shown: str
) -> None:
    address = parse_node_address(text)
    assert list(address) == [f"tcp://{socket}" for socket in sockets.split()]
    assert str(address) == shown
    assert parse_node_address(shown) == address


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("", "not a host name"),
        ("7001", "not a host name"),
        (":7001", "not a host name"),
        ("a:", "not a number"),
        ("a:65533", "four ports"),
        ("a:1+2", "one port, or four"),
        ("a+2+3+4", "one port, or four"),
        ("a:1+2+3+x", "not a number"),
        ("::1", "brackets"),
        ("fd00::1:7001", "brackets"),
        ("http://a:1", "HOST or HOST:PORT"),
        ("*", "not a wildcard"),
        ("a:0", "not a wildcard"),
        ("a:1+2+0+4", "not a wildcard"),
    ],
)
def test_a_malformed_address_is_refused_with_the_reason(text: str, reason: str) -> None:
    with pytest.raises(BadAddress, match=reason) as caught:
        parse_node_address(text)
    assert repr(text) in str(caught.value)


def test_port_0_lets_the_system_choose_all_four_ports() -> None:
    address = parse_listen_address("*:0")
    assert (address.ports, str(address)) == ((0, 0, 0, 0), "*:0")


def test_a_member_whose_sockets_are_not_known_has_an_empty_address() -> None:
    assert str(NodeAddress("", "", "", "")) == ""


@pytest.mark.parametrize("port", [1, 2, 7002, 65533, 65534, 65535])
def test_every_client_socket_has_an_address_that_leads_clients_to_it(port: int) -> None:
    socket = f"tcp://[::1]:{port}"
    assert parse_node_address(address_for_client(socket)).client == socket
