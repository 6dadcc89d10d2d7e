"""Finds a node's status socket from one of the URLs that etcd users know.

The status port is at a fixed offset from the peer URL, but not from the client URL, so the gateway
reports it in a header. A gateway that requires a client certificate does not respond to this
module, which therefore also tries etcd's convention that the peer port follows the client port.
"""

import http.client
import ssl
from collections.abc import Iterable, Iterator
from concurrent import futures
from contextlib import closing, suppress
from functools import partial

import zmq

from metastore.base.etcd_options import STATUS_HEADER
from metastore.client.cluster.etcd_endpoints import PeerHostPort
from metastore.client.cluster.status_client import REFUSED_S, ask_statuses
from metastore.client.connections.client_keys import ClientSecurity
from metastore.client.errors import Unavailable
from metastore.transport.addresses import (
    SCHEMES,
    Address,
    HttpUrl,
    parse_connect_address,
    parse_url,
)
from metastore.transport.errors import BadAddress
from metastore.transport.protocol.detailed_status import (
    DetailedStatus,
    StatusError,
    parse_statuses,
    without_errors,
)
from metastore.transport.protocol.envelope import MemberAddresses

THREADS_MAX = 16


def find_by_urls(
    texts: Iterable[str], timeout_s: float, security: ClientSecurity | None
) -> list[MemberAddresses]:
    """Returns the nodes that have these client or peer URLs.

    A text can lack its scheme. Texts that are not URLs are ignored. Raises Unavailable if
    gateways have replied, but none of their nodes."""
    urls = list(_urls_in(texts))
    ask = partial(
        ask_statuses,
        zmq.Context.instance(),
        timeout_s=timeout_s,
        security=security,
        refused_s=REFUSED_S,
    )
    guesses = {
        (PeerHostPort(url.host, url.port + step).address("status"), url.port)
        for url in urls
        for step in (0, 1)
    }
    guessed = without_errors(parse_statuses(ask({address for address, _ in guesses})))
    found = {
        address: guessed[address]
        for address, port in guesses
        if address in guessed and port in _ports_of(guessed[address])
    }
    if not found:
        with futures.ThreadPoolExecutor(THREADS_MAX) as threads:
            named = list(filter(None, threads.map(partial(_named_by_gateway, timeout_s), urls)))
        statuses = parse_statuses(ask(named))
        found = without_errors(statuses)
        if named and not found and isinstance(error := statuses[named[0]], StatusError):
            where = named[0].removeprefix("tcp://")
            raise Unavailable(
                f"the gateway is responding, but its node at {where} is not: {error.message}"
            )
    return [
        MemberAddresses(status.node_id, status.own_member().client, address)
        for address, status in found.items()
    ]


def _urls_in(texts: Iterable[str]) -> Iterator[HttpUrl]:
    for text in texts:
        for url in [text] if "://" in text else [f"{scheme}://{text}" for scheme in SCHEMES]:
            with suppress(BadAddress):
                yield parse_url(url.rstrip("/"))


def _ports_of(status: DetailedStatus) -> set[int]:
    """Returns the ports of the node's URLs. Another node of the same machine may have replied."""
    own = status.own_member()
    texts = [own.peer.removeprefix("tcp://"), *own.client_urls.split(",")]
    return {url.port for url in _urls_in(texts)}


def _named_by_gateway(timeout_s: float, url: HttpUrl) -> str:
    """Returns the status address that the gateway at this URL names, or ""."""
    connection = http.client.HTTPConnection(url.host, url.port, timeout_s)
    if url.scheme == "https":
        # No credential is sent, and with a secret the status socket proves itself.
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        connection = http.client.HTTPSConnection(
            url.host, url.port, timeout=timeout_s, context=context
        )
    try:
        with closing(connection):
            connection.request("GET", "/version")
            named = parse_connect_address(connection.getresponse().getheader(STATUS_HEADER, ""))
    except OSError, http.client.HTTPException, BadAddress:
        return ""
    # A gateway reaches its node at the loopback if the node listens on all interfaces.
    return str(Address(url.host, named.port) if named.is_loopback else named)
