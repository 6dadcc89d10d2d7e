"""Determines which member this node is, where others reach it, and where it listens.

checks.py calls this module. this_machine.py is asked only for what the settings leave open.
"""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace

from metastore.node.settings import this_machine
from metastore.node.settings.schema import (
    Member,
    NetworkMissing,
    NotAMember,
    Origins,
    Settings,
    SettingsInvalid,
    invalid,
)
from metastore.transport.addresses import (
    DEFAULT_ADDRESS,
    Address,
    NodeAddress,
    parse_bind_address,
    parse_listen_address,
)


def placed(settings: Settings, origins: Origins) -> Settings:
    """Fills in `node_id`, `address` and `listen`. `node_id` stays 0 if the cluster must choose it.
    Raises SettingsInvalid."""
    listed = _own_entry_or_none(settings, origins)
    node_id = settings.node_id if listed is None else listed.node_id
    if settings.address:
        address = parse_listen_address(settings.address)
    else:
        address = _default_address(settings, origins) if listed is None else listed.addresses
    if settings.listen:
        binds = parse_listen_address(settings.listen, address.ports)
    else:
        binds = _default_binds(address)
    return replace(
        settings,
        node_id=node_id if node_id or settings.join else 1,
        demanded_id=settings.node_id,
        address=str(address),
        listen=str(binds),
    )


def with_node_id(settings: Settings, node_id: int) -> Settings:
    """Returns complete settings with the id from the data directory, unless that id is 0.

    The cluster numbers later members, so their ids can differ from their places in `members`."""
    if node_id in (0, settings.node_id):
        return settings
    swapped = {settings.node_id: node_id, node_id: settings.node_id}
    members = (replace(m, node_id=swapped.get(m.node_id, m.node_id)) for m in settings.members)
    return replace(settings, node_id=node_id, members=tuple(members))


def _own_entry_or_none(settings: Settings, origins: Origins) -> Member | None:
    """Returns the entry of this node in `members`. A node with `join` may be missing in the list,
    which then only shows where the others are."""
    members = settings.members
    by_id = next((member for member in members if member.node_id == settings.node_id), None)
    peer = settings.address and parse_listen_address(settings.address).peer
    by_address = next((member for member in members if member.peer == peer), None)
    if by_address is not None and settings.node_id not in (0, by_address.node_id):
        expected = f"{by_address.node_id}, the id of {by_address.addresses} in members"
        raise invalid(origins, "node_id", settings.node_id, expected)
    found = by_id or by_address
    if found is not None or not members:
        return found
    if settings.join:
        with suppress(SettingsInvalid):
            if not settings.node_id and not settings.address:
                return _member_on_this_machine(members, origins)
        return None
    if settings.node_id:
        ids = ", ".join(str(member.node_id) for member in members)
        raise invalid(origins, "node_id", settings.node_id, f"one of the members ({ids})")
    if settings.address:
        raise invalid(origins, "address", settings.address, f"one of the members ({_of(members)})")
    return _member_on_this_machine(members, origins)


def _member_on_this_machine(members: Sequence[Member], origins: Origins) -> Member:
    def has_address(member: Member) -> bool:
        return this_machine.has_address(member.addresses.host)

    named = [member for member in members if this_machine.has_name(member.addresses.host)]
    # The name alone is enough only if no other member has an address of this machine. A node that
    # guessed wrong would take the id of another node.
    found = list(filter(has_address, named)) or [
        member for member in members if member in named or has_address(member)
    ]
    if len(found) == 1:
        return found[0]
    reason = f"{_of(found)} all match" if found else "no member has the name or an address of"
    expected = f"one member on this machine, but {reason} this machine; name it with --address"
    error = SettingsInvalid if found else NotAMember
    raise error(origins.get("members", "default"), "members", _of(members), expected)


def _of(members: Sequence[Member]) -> str:
    return ",".join(str(member.addresses) for member in members)


def _default_address(settings: Settings, origins: Origins) -> NodeAddress:
    """Returns the address of a node that is not listed in `members`."""
    binds = parse_listen_address(settings.listen or DEFAULT_ADDRESS)
    if not settings.join or (settings.listen and not parse_bind_address(binds.peer).is_wildcard):
        return binds
    others = [parse_bind_address(socket) for socket in settings.join]
    host = this_machine.host_towards(others)
    if not host:
        expected = "a node that this machine can resolve and has a route to, or --address"
        hosts = ",".join(other.host for other in others)
        raise NetworkMissing(origins.get("join", "default"), "join", hosts, expected)
    return NodeAddress.at(host, binds.ports)


def _default_binds(address: NodeAddress) -> NodeAddress:
    sockets = [parse_bind_address(text) for text in address]
    hosts = {host: this_machine.listening_host(host) for host in {part.host for part in sockets}}
    return NodeAddress(*(str(Address(hosts[part.host], part.port)) for part in sockets))
