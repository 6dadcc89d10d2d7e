"""Addresses: valid ones are parsed, and the error for an invalid one contains it."""

import pytest

from metastore.transport.addresses import (
    Address,
    parse_bind_address,
    parse_connect_address,
    resolve_bind_address,
)
from metastore.transport.errors import BadAddress, BindFailed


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
        ("tcp://a:1;tcp://b:2", "separate several with commas"),
        ("tcp://a:1 tcp://b:2", "separate several with commas"),
        ("tcp://::1:7001", "an IPv6 address belongs in"),
        ("tcp://fe80::1%eth0:7001", "an IPv6 address belongs in"),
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


def test_a_name_that_does_not_resolve_cannot_be_listened_on() -> None:
    with pytest.raises(BindFailed, match="does not resolve"):
        resolve_bind_address("tcp://no-such-host.invalid:7001")
