"""The addresses of the four sockets of a member, which are derived from its peer URL."""

from metastore.client.cluster.etcd_endpoints import PeerHostPort


def test_the_other_three_ports_are_derived_from_the_peer_port() -> None:
    assert str(PeerHostPort("h", 2380).addresses) == "h:2380+5380+8380+11380"


def test_derived_ports_above_65535_continue_at_1024() -> None:
    assert PeerHostPort("::1", 65_000).address("client") == "tcp://[::1]:3488"
    assert PeerHostPort("h", 62_535).address("client") == "tcp://h:65535"
    assert PeerHostPort("h", 62_536).address("client") == "tcp://h:1024"
