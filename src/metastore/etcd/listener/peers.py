"""The client of a connection, as far as the connection identifies it."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Peer:
    """A client. `address` has the form "192.0.2.1:40000". `certificate_name` is the common name of
    its verified certificate, or "" if it has none or the name is not used."""

    address: str
    certificate_name: str = ""
    has_certificate: bool = False
