"""Reads the certificates that the etcd gateways of a cluster use."""

import socket
import ssl
from collections.abc import Iterable
from concurrent import futures
from datetime import datetime

from metastore.base.certificates import not_after
from metastore.transport.addresses import parse_url

THREADS_MAX = 16


def certificate_expiries(urls: Iterable[str], timeout_s: float) -> dict[str, datetime]:
    """Returns when the certificate of each URL ends. URLs without https are left out, and also URLs
    at which no certificate was received within `timeout_s` seconds."""
    secure = [url for url in dict.fromkeys(urls) if url.startswith("https://")]
    with futures.ThreadPoolExecutor(THREADS_MAX) as threads:
        ends = threads.map(lambda url: _end_or_none(url, timeout_s), secure)
        return {url: end for url, end in zip(secure, ends, strict=True) if end is not None}


def _end_or_none(url: str, timeout_s: float) -> datetime | None:
    # The certificate is only read, and no data are sent. So it does not matter who signed it.
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    _, host, port = parse_url(url)
    try:
        with (
            socket.create_connection((host, port), timeout_s) as connection,
            context.wrap_socket(connection, server_hostname=host) as secured,
        ):
            data = secured.getpeercert(binary_form=True)
    except OSError:
        return None
    return None if data is None else not_after(data)
