"""Checks that the settings fit together, and fills in defaults that depend on other settings.

schema.py defines the single values, and sources.py reads them. This module changes nothing outside
the settings.
"""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace

from metastore.node.settings import routed_host, this_machine
from metastore.node.settings.schema import (
    HEARTBEATS_PER_ELECTION_MIN,
    NetworkMissing,
    NodeSettingsInvalid,
    NotAMember,
    Origins,
    Settings,
    invalid,
)
from metastore.node.settings.values import ListedMember
from metastore.transport.addresses import (
    DEFAULT_ADDRESS,
    TLS_SCHEMES,
    Address,
    NodeAddress,
    parse_bind_address,
    parse_listen_address,
    parse_listen_url,
    socket_path_or_none,
    split_urls,
)
from metastore.transport.errors import BadAddress
from metastore.transport.protocol.member_ops import TEXT_CHARACTERS_MAX, Role

TICK_MS = 100  # the default for `tick_ms`; `heartbeat_ms` is used instead if it is shorter
_ADDRESS = "--address or METASTORE_ADDRESS"  # an application that calls `open` has no flags


def complete(settings: Settings, origins: Origins) -> Settings:
    """Fills in values that depend on other settings, and checks all settings. Raises
    NodeSettingsInvalid."""
    _check_times(settings, origins)
    tick_ms = settings.tick_ms or min(TICK_MS, settings.heartbeat_ms)
    settings = replace(settings, tick_ms=tick_ms, is_engine_given="engine" in origins)
    settings = resolve_own_address(settings, origins)
    own_member = next((m for m in settings.members if m.node_id == settings.node_id), None)
    settings = _with_role(settings, own_member, origins)
    # A listed entry stays as it is, because all members must bootstrap with the same list. The node
    # sends a different address to the cluster when it registers.
    if own_member is None:
        members = sorted([*settings.members, settings.own_member], key=lambda m: m.node_id)
        settings = replace(settings, members=tuple(members))
    _check_binds(settings, origins)
    _check_reachable(settings, origins)
    for key in ("etcd", "etcd_metrics"):
        _check_urls(settings, origins, key, "etcd")
    _check_urls(settings, origins, "metrics", "metrics")
    _check_gateway(settings, origins)
    return _with_client_urls(settings, origins)


def _check_urls(settings: Settings, origins: Origins, key: str, prefix: str) -> None:
    """Rejects https without a certificate. `prefix` is the start of the names of the settings for
    the certificate."""
    files = [f"{prefix}_cert_file", f"{prefix}_key_file"]
    for url in getattr(settings, key):
        if url.partition(":")[0].lower() in TLS_SCHEMES and not all(
            getattr(settings, name) for name in files
        ):
            raise invalid(origins, key, url, f"{' and '.join(files)} with https")


def _check_gateway(settings: Settings, origins: Origins) -> None:
    """Rejects settings that the gateway would reject. The start then fails with a clear error.
    Otherwise the gateway would exit again and again, and the reason would only be in the log."""
    if not (settings.insecure or settings.insecure_plaintext):
        _check_public_urls(settings, origins)
    if len(",".join(settings.etcd_peer_urls)) > TEXT_CHARACTERS_MAX:
        expected = f"URLs of at most {TEXT_CHARACTERS_MAX} characters in total"
        raise invalid(origins, "etcd_peer_urls", settings.etcd_peer_urls, expected)
    if settings.etcd_tls_min_version > settings.etcd_tls_max_version:
        expected = "at most etcd_tls_max_version"
        raise invalid(origins, "etcd_tls_min_version", settings.etcd_tls_min_version, expected)
    if settings.etcd_client_cert_auth and settings.etcd_trusted_ca_file is None:
        expected = "false without etcd_trusted_ca_file"
        raise invalid(origins, "etcd_client_cert_auth", True, expected)


def _check_public_urls(settings: Settings, origins: Origins) -> None:
    """Requires encryption and authentication where other machines can reach the gateway."""
    if urls := settings.public_etcd_urls("http"):
        expected = "https, or a loopback address, or insecure_plaintext = true"
        raise invalid(origins, "etcd", urls[0], expected)
    if urls := settings.unprotected_https_urls(settings.secret_file):
        expected = (
            "a loopback address, or secret_file, or etcd_trusted_ca_file, or "
            "etcd_insecure_anonymous = true (anyone is an administrator until you run "
            "`etcdctl auth enable`)"
        )
        raise invalid(origins, "etcd", urls[0], expected)


def _check_times(settings: Settings, origins: Origins) -> None:
    least = HEARTBEATS_PER_ELECTION_MIN * settings.heartbeat_ms
    if settings.election_timeout_ms < least:
        raise invalid(
            origins,
            "election_timeout_ms",
            settings.election_timeout_ms,
            f"at least {HEARTBEATS_PER_ELECTION_MIN} * heartbeat_ms = {least}",
        )
    if settings.tick_ms > settings.heartbeat_ms:
        raise invalid(
            origins, "tick_ms", settings.tick_ms, f"at most heartbeat_ms = {settings.heartbeat_ms}"
        )


def _with_role(settings: Settings, own_member: ListedMember | None, origins: Origins) -> Settings:
    if own_member is not None:
        # The other members bootstrap the cluster with their own copy of the list. So this node
        # cannot change its role here.
        if "role" in origins and settings.role != own_member.role:
            raise invalid(origins, "role", settings.role, f"{own_member.role}, as in members")
        settings = replace(settings, role=own_member.role)
    if settings.join:
        return settings
    roles = {member.role for member in settings.members} or {settings.role}
    if Role.VOTER not in roles:
        key, value = (
            ("members", ",".join(map(str, settings.members)))
            if own_member
            else ("role", settings.role)
        )
        expected = (
            "at least one voter in a new cluster, or join = the address of an existing cluster"
        )
        raise invalid(origins, key, value, expected)
    return settings


def _with_client_urls(settings: Settings, origins: Origins) -> Settings:
    """Fills in the URLs that etcd clients receive in the member list. Raises NodeSettingsInvalid
    for URLs that the cluster would refuse."""
    try:
        urls = settings.etcd_advertise
        if "etcd_advertise" not in origins:
            host = parse_bind_address(settings.own_member.client).host
            # If the system chooses the port, it is not known yet.
            local = tuple(filter(socket_path_or_none, settings.etcd))
            fixed = [u for u in settings.etcd if u not in local and parse_listen_url(u).port]
            # A Unix socket is of no use to clients on other machines.
            urls = tuple(_with_host(url, host) for url in fixed) or local
        urls = tuple(split_urls(",".join(urls)))
    except BadAddress as error:
        key = "etcd_advertise" if "etcd_advertise" in origins else "etcd"
        raise invalid(origins, key, getattr(settings, key), f"URLs ({error})") from None
    if len(",".join(urls)) > TEXT_CHARACTERS_MAX:
        expected = f"URLs of at most {TEXT_CHARACTERS_MAX} characters in total"
        raise invalid(origins, "etcd_advertise", urls, expected)
    return replace(settings, etcd_advertise=urls)


def _with_host(url: str, host: str) -> str:
    """Replaces a wildcard host by `host`, because clients cannot connect to a wildcard."""
    parsed = parse_listen_url(url)
    if not parsed.address.is_wildcard:
        return url
    return f"{parsed.scheme}://{str(Address(host, parsed.port)).removeprefix('tcp://')}"


def _check_binds(settings: Settings, origins: Origins) -> None:
    key = next(
        (key for key in ("listen", "address", "members", "join") if key in origins), "listen"
    )
    shown = settings.listen if key == "listen" else settings.address
    fixed = [socket for socket in settings.binds if parse_bind_address(socket).port]
    if len(set(fixed)) < len(fixed):
        raise invalid(origins, key, shown, "a different port for each of the four sockets")
    allows_remote = settings.insecure or settings.insecure_plaintext or settings.secret_file
    if not allows_remote and not all(map(is_loopback, settings.binds)):
        expected = (
            "a loopback address, or secret_file (create one with `metastore secret create`), or "
            "insecure = true (disables encryption)"
        )
        raise invalid(origins, key, shown, expected)


def _check_reachable(settings: Settings, origins: Origins) -> None:
    """Rejects addresses that other nodes cannot connect to: wildcards and port 0. If a node forms a
    cluster alone, it may use port 0 and sends the chosen port to the cluster."""
    is_alone = len(settings.members) == 1 and not settings.join

    def is_reachable(member: ListedMember) -> bool:
        sockets = map(parse_bind_address, member.addresses)
        return all(not socket.is_wildcard and (socket.port or is_alone) for socket in sockets)

    for member in settings.members if "members" in origins else ():
        if not is_reachable(member):
            expected = "addresses with a host and a port to connect to"
            raise invalid(origins, "members", str(member), expected)
    if not is_reachable(settings.own_member):
        expected = f"an address that others can connect to, with a host and a port; set {_ADDRESS}"
        raise invalid(origins, "address", settings.address, expected)
    # When the node registers, its address replaces that of `metastore member add`.
    is_remote = bool(settings.join) and not any(map(is_loopback, settings.join))
    if is_remote and "address" not in origins and is_loopback(settings.own_member.peer):
        expected = f"an address that the nodes in join can connect to; set {_ADDRESS}"
        raise invalid(origins, "address", settings.address, expected)


def is_loopback(address: str) -> bool:
    return parse_bind_address(address).is_loopback


# Which member this node is, where others reach it, and where it listens


def resolve_own_address(settings: Settings, origins: Origins) -> Settings:
    """Fills in `node_id`, `address` and `listen`. `node_id` stays 0 if the cluster must choose it.
    Raises NodeSettingsInvalid."""
    listed = _own_entry_or_none(settings, origins)
    node_id = settings.node_id if listed is None else listed.node_id
    is_routed = False
    if settings.address:
        address = parse_listen_address(settings.address)
    elif listed is not None:
        address = listed.addresses
    else:
        address = parse_listen_address(settings.listen or DEFAULT_ADDRESS)
        has_host = settings.listen and not parse_bind_address(address.peer).is_wildcard
        if is_routed := bool(settings.join and not has_host):
            address = NodeAddress.at(_routed_host(settings, origins), address.ports)
    if settings.listen:
        binds = parse_listen_address(settings.listen, address.ports)
    else:
        binds = _default_binds(address)
    return replace(
        settings,
        node_id=node_id if node_id or settings.join else 1,
        configured_node_id=settings.node_id,
        is_address_routed=is_routed,
        address=str(address),
        listen=str(binds),
    )


def without_network(settings: Settings) -> Settings:
    """Returns complete settings for a sole node that only the processes of its folder can reach. It
    has no address and no secret, and its ZeroMQ sockets exist only inside its process."""
    settings = replace(settings, address="", listen="", secret_file=None)
    return replace(settings, members=(settings.own_member,))


def with_node_id(settings: Settings, node_id: int) -> Settings:
    """Returns complete settings with the id from the data directory, unless that id is 0.

    The cluster numbers later members, so their ids can differ from their positions in `members`."""
    if node_id in (0, settings.node_id):
        return settings
    swapped = {settings.node_id: node_id, node_id: settings.node_id}
    members = (replace(m, node_id=swapped.get(m.node_id, m.node_id)) for m in settings.members)
    return replace(settings, node_id=node_id, members=tuple(members))


def _own_entry_or_none(settings: Settings, origins: Origins) -> ListedMember | None:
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
        with suppress(NodeSettingsInvalid):
            if not settings.node_id and not settings.address:
                return _member_on_this_machine(members, origins)
        return None
    if settings.node_id:
        ids = ", ".join(str(member.node_id) for member in members)
        raise invalid(origins, "node_id", settings.node_id, f"one of the members ({ids})")
    if settings.address:
        raise invalid(origins, "address", settings.address, f"one of the members ({_of(members)})")
    return _member_on_this_machine(members, origins)


def _member_on_this_machine(members: Sequence[ListedMember], origins: Origins) -> ListedMember:
    def has_address(member: ListedMember) -> bool:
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
    expected = f"one member on this machine, but {reason} this machine; specify it with {_ADDRESS}"
    error = NodeSettingsInvalid if found else NotAMember
    raise error(origins.get("members", "default"), "members", _of(members), expected)


def _of(members: Sequence[ListedMember]) -> str:
    return ",".join(str(member.addresses) for member in members)


def _routed_host(settings: Settings, origins: Origins) -> str:
    """Returns the IP address of this machine on its route to the nodes in `join`. Without a route,
    returns the address of the last start, provided that this machine has it."""
    others = [parse_bind_address(socket) for socket in settings.join]
    if host := this_machine.host_towards(others):
        return host
    stored = routed_host.read(settings.data_dir)
    if stored and this_machine.has_address(stored):
        return stored
    expected = f"a node that this machine can resolve and has a route to; or else set {_ADDRESS}"
    hosts = ",".join(other.host for other in others)
    raise NetworkMissing(origins.get("join", "default"), "join", hosts, expected)


def _default_binds(address: NodeAddress) -> NodeAddress:
    sockets = [parse_bind_address(text) for text in address]
    hosts = {host: this_machine.listening_host(host) for host in {part.host for part in sockets}}
    return NodeAddress(*(str(Address(hosts[part.host], part.port)) for part in sockets))
