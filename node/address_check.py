"""Detects that this machine's address has changed while the node is running.

A socket stays bound to its original IP address, so after a change the node could still send but
would receive nothing. The node therefore exits, and listens on the new address once it is
restarted. If a restart would not help, the node keeps running, because the old address may come
back. It also keeps running whenever there is any doubt: all nodes query the same DNS server, so a
false positive would stop all of them.
"""

import threading
from collections import deque
from collections.abc import Iterator

from metastore.node.settings import this_machine
from metastore.node.settings.schema import Settings
from metastore.transport.addresses import Address, parse_bind_address, socket_path_or_none

CHECK_S = 5.0
STEADY_CHECKS = 4  # an address change counts only after this many consecutive checks have seen it


class AddressChanged(Exception):
    """Raised if the node must be restarted in order to be reachable."""


class AddressCheck:
    """A context manager with a thread, because a lookup of a name can take seconds.

    Create the instance before the sockets are bound. A change in between then causes a needless
    restart, but is never missed."""

    def __init__(self, settings: Settings) -> None:
        addresses = (one for one in settings.listening_addresses if not socket_path_or_none(one))
        names = {at.host for at in map(parse_bind_address, addresses) if _is_public_name(at)}
        self._bound = {name: ips[0] for name in names if (ips := this_machine.bindable(name))}
        self._joined = [parse_bind_address(text) for text in settings.join]
        own = parse_bind_address(settings.own_member.peer) if settings.is_address_routed else None
        self._routed_ip = own.host if own is not None and not own.is_loopback else ""
        self._findings: deque[str] = deque(maxlen=STEADY_CHECKS)
        self._change = ""
        self._stopping = threading.Event()

    def __enter__(self) -> AddressCheck:
        if self._bound or self._routed_ip:
            threading.Thread(target=self._run, name="addresses", daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stopping.set()  # do not join the thread: a slow DNS lookup would delay the shutdown

    def check(self) -> None:
        """Raises AddressChanged if the thread has found a change."""
        if self._change:
            raise AddressChanged(
                f"{self._change}; restart the node so that it listens on the new address"
            )

    def changes(self) -> Iterator[str]:
        """Looks up the addresses, and yields a description of each change."""
        for name, old in self._bound.items():
            found = [ip for ip in this_machine.resolve(name) if _can_replace(ip, old)]
            if not found or old in found:
                continue
            # If only the name has moved to another machine, peers can still use the old address.
            if any(map(this_machine.has_address, found)) or not this_machine.has_address(old):
                yield f"the address of {name} has changed from {old} to {found[0]}"
        if self._routed_ip and not this_machine.has_address(self._routed_ip):
            new = this_machine.host_towards(self._joined)
            if new not in ("", self._routed_ip) and _can_replace(new, self._routed_ip):
                yield f"the address of this machine has changed from {self._routed_ip} to {new}"

    def look(self) -> None:
        """Looks up the addresses once. A change counts only once it is stable."""
        self._findings.append(change := next(self.changes(), ""))
        if self._findings.count(change) == STEADY_CHECKS:
            self._change = change

    def _run(self) -> None:
        while not self._change and not self._stopping.wait(CHECK_S):
            self.look()


def _can_replace(ip: str, old: str) -> bool:
    """Each IP version has its own lookup and its own routes, which can fail alone. Some resolvers
    return a loopback address for the own name while DNS is down."""
    address = Address(ip, 0)
    return address.is_ipv6 == Address(old, 0).is_ipv6 and not address.is_loopback


def _is_public_name(address: Address) -> bool:
    return address.is_name and not address.is_loopback
