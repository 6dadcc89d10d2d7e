"""Checks whether the node can listen at its addresses, and whether other machines can reach it."""

import errno
import os
from collections.abc import Iterator

from metastore.health.findings import ERROR, NOTE, WARNING, Finding
from metastore.node.settings import this_machine
from metastore.node.settings.checks import is_loopback
from metastore.node.settings.schema import Settings
from metastore.transport.addresses import check_listening, parse_bind_address
from metastore.transport.errors import BindFailed


def check_ports(settings: Settings) -> Iterator[Finding]:
    for address in settings.listening_addresses:
        try:
            check_listening(address)
        except BindFailed as error:
            is_in_use = os.strerror(errno.EADDRINUSE) in str(error)
            advice = "set listen to an address of this machine, with ports that this user may use"
            if is_in_use:
                advice = "stop the program that uses the port, or choose another port"
            yield Finding(ERROR, str(error), advice)


def check_reachable(settings: Settings) -> Iterator[Finding]:
    """Yields the addresses of members that other machines cannot use."""
    members = settings.members
    local = [member for member in members if any(map(is_loopback, member.addresses))]
    if local and len(local) < len(members):
        ids = ", ".join(str(member.node_id) for member in local)
        yield Finding(
            WARNING,
            f"only this machine can reach node {ids}, but other members are on other machines",
            "list these members with addresses that all machines can reach",
        )
    hosts = {
        parse_bind_address(address).host: member.node_id
        for member in members
        for address in member.addresses
        if address and parse_bind_address(address).is_name
    }
    for host, node_id in hosts.items():
        if not this_machine.resolve(host):
            yield Finding(
                WARNING,
                f"this machine cannot resolve {host!r}, the host of node {node_id}",
                "correct the name, or add it to the DNS or to /etc/hosts",
            )
    own = settings.own_member
    for host in dict.fromkeys(parse_bind_address(address).host for address in own.addresses):
        if this_machine.resolve(host) and not this_machine.has_address(host):
            yield Finding(
                NOTE,
                f"this node advertises {host}, which is no address of this machine",
                "this is right only if that address is forwarded to this machine",
            )
