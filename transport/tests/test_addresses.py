"""Tests the addresses of sockets, nodes and HTTP servers."""

import pytest

from metastore.transport.addresses import (
    Address,
    HttpUrl,
    NodeAddress,
    address_for_client,
    bind_address_of,
    parse_bind_address,
    parse_connect_address,
    parse_listen_address,
    parse_node_address,
    parse_url,
    peer_url,
    resolve_bind_address,
    split_urls,
)
from metastore.transport.errors import BadAddress, ListenFailed


@pytest.mark.parametrize(
    ("text", "address"),
    [
        ("tcp://127.0.0.1:7001", Address("127.0.0.1", 7001)),
        ("tcp://node-1.example.org:7001", Address("node-1.example.org", 7001)),
        ("tcp://[::1]:7001", Address("::1", 7001)),
    ],
)
def test_an_address_is_parsed_into_host_and_port_and_printed_unchanged(
    text: str, address: Address
) -> None:
    assert parse_connect_address(text) == address
    assert str(address) == text


@pytest.mark.parametrize(
    "text",
    [
        "",
        "127.0.0.1:7001",
        "ipc:///tmp/x",
        "tcp://127.0.0.1",
        "tcp://:7001",
        "tcp://host:",
        "tcp://host:70000",
        "tcp://host:-1",
        "tcp://host:seven",
        "tcp://host:²",
        "tcp://ho st:7001",
        "tcp://host/x:7001",
        "tcp://::1:7001",
        "tcp://[nonsense]:7001",
        "tcp://*:7001",
        "tcp://host:*",
        "tcp://host:0",
        "tcp://" + "h" * 300 + ":1",
    ],
)
def test_an_invalid_address_to_connect_to_is_refused_and_quoted_in_the_error(text: str) -> None:
    with pytest.raises(BadAddress) as caught:
        parse_connect_address(text)
    assert repr(text) in str(caught.value)


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("tcp://a:1;tcp://b:2", "with commas"),
        ("tcp://a:1 tcp://b:2", "with commas"),
        ("tcp://::1:7001", "must be enclosed in"),
        ("tcp://fe80::1%eth0:7001", "must be enclosed in"),
    ],
)
def test_several_addresses_and_an_ipv6_address_without_brackets_get_different_errors(
    text: str, words: str
) -> None:
    with pytest.raises(BadAddress, match=words):
        parse_connect_address(text)


@pytest.mark.parametrize("host", ["*", "0.0.0.0", "[::]"])
def test_every_spelling_of_all_interfaces_is_a_wildcard(host: str) -> None:
    assert parse_bind_address(f"tcp://{host}:1").is_wildcard


@pytest.mark.parametrize("host", ["127.0.0.1", "[::1]", "node-1"])
def test_a_host_is_no_wildcard(host: str) -> None:
    assert not parse_bind_address(f"tcp://{host}:1").is_wildcard


def test_a_bind_address_may_contain_wildcards() -> None:
    assert str(parse_bind_address("tcp://*:0")) == "tcp://*:*"
    assert resolve_bind_address("tcp://*:7001") == Address("*", 7001)


def test_a_host_name_in_a_bind_address_is_resolved() -> None:
    assert resolve_bind_address("tcp://localhost:7001") == Address("127.0.0.1", 7001)


@pytest.mark.parametrize("host", ["no-such-host.invalid", "two..dots"])
def test_a_name_that_does_not_resolve_cannot_be_listened_on(host: str) -> None:
    with pytest.raises(ListenFailed, match="does not resolve"):
        resolve_bind_address(f"tcp://{host}:7001")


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


@pytest.mark.parametrize(
    ("text", "url", "address"),
    [
        ("http://h4:2380", HttpUrl("http", "h4", 2380), "tcp://h4:2380"),
        ("https://10.0.0.1:1", HttpUrl("https", "10.0.0.1", 1), "tcp://10.0.0.1:1"),
        ("http://[::1]:2380", HttpUrl("http", "::1", 2380), "tcp://[::1]:2380"),
        ("http://0.0.0.0:2379", HttpUrl("http", "0.0.0.0", 2379), "tcp://0.0.0.0:2379"),
    ],
)
def test_a_valid_url_is_parsed_into_scheme_host_and_port(
    text: str, url: HttpUrl, address: str
) -> None:
    assert parse_url(text) == url
    assert str(url.address) == address


@pytest.mark.parametrize(
    "text",
    [
        "",
        "foo",
        "tcp://h:1",
        "unix://h:1",
        "http://h",
        "http://h:0",
        "http://h:abc",
        "http://h:99999",
        "http://:1",
        "http://h:1/",
        "http://h:1/x",
        "http://h:1?x",
        "http://",
        "http://h:1#x",
        "http://u@h:1",
        "http://[::1:1",
        "http://h h:1",
        "http://*:1",
    ],
)
def test_an_invalid_url_is_refused(text: str) -> None:
    with pytest.raises(BadAddress):
        parse_url(text)


def test_a_list_of_urls_is_split_at_commas_without_duplicates() -> None:
    assert split_urls(" http://a:1,, https://b:2 ,http://a:1") == ("http://a:1", "https://b:2")
    assert split_urls("") == ()
    with pytest.raises(BadAddress):
        split_urls("http://a:1,b:2")


def test_a_peer_address_is_shown_as_a_url() -> None:
    assert peer_url("tcp://[::1]:7001") == "http://[::1]:7001"


@pytest.mark.parametrize(
    ("urls", "host"),
    [
        (["http://[::]:1"], "*"),
        (["http://[::]:1", "http://0.0.0.0:2", "unix:///run/e.sock"], "*"),
        (["http://[::]:1", "http://0.0.0.0:1"], "::"),
        (["http://[::]:0"], "::"),
        (["http://[::1]:1"], "::1"),
    ],
)
def test_the_ipv6_wildcard_includes_ipv4_if_it_has_a_fixed_port_to_itself(
    urls: list[str], host: str
) -> None:
    assert bind_address_of(urls[0], urls).host == host
