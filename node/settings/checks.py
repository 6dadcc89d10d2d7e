"""Checks that the settings fit together, and fills in defaults that depend on other settings.

schema.py defines the single values, and sources.py reads them. This module has no side
effects.
"""

import os
from dataclasses import replace
from typing import Any, TypeAlias
from urllib.parse import urlsplit

from metastore.node.settings.schema import (
    HEARTBEATS_PER_ELECTION_MIN,
    Member,
    Settings,
    SettingsInvalid,
)
from metastore.node.storage.identity import IDENTITY_FILE
from metastore.transport.addresses import Address, parse_bind_address, parse_connect_address
from metastore.transport.errors import BadAddress
from metastore.transport.protocol.member_ops import TEXT_CHARACTERS_MAX, Role
from metastore.transport.urls import parse_listen_url, split_urls

Origins: TypeAlias = dict[str, str]
"""Key -> the source of the value, for error messages. Keys that are missing here have their
default."""

TICK_MS = 100  # unless `tick_ms` or a shorter heartbeat is set
_PORTS = {"peer": 7001, "client": 7002, "status": 7003, "snapshot": 7004}


def complete(settings: Settings, origins: Origins) -> Settings:
    """Fills in values that depend on other settings, and checks all settings. Raises
    SettingsInvalid."""
    _check_times(settings, origins)
    tick_ms = settings.tick_ms or min(TICK_MS, settings.heartbeat_ms)
    settings = replace(settings, tick_ms=tick_ms)
    own_member = next((m for m in settings.members if m.node_id == settings.node_id), None)
    # A member that runs already may have the list of an earlier time, as a hint where others are.
    is_hint = bool(settings.join) and os.path.exists(settings.data_dir / IDENTITY_FILE)
    if settings.members and own_member is None and not is_hint:
        listed = ", ".join(str(member.node_id) for member in settings.members)
        raise _invalid(origins, "node_id", settings.node_id, f"one of the members ({listed})")
    settings = _with_role(settings, own_member, origins)
    settings = _with_binds(settings, own_member)
    settings = _with_own_member(settings, own_member)
    _check_binds(settings, origins)
    _check_reachable(settings, origins)
    for key in ("etcd", "etcd_metrics"):
        _check_urls(settings, origins, key, "etcd")
    _check_urls(settings, origins, "metrics", "metrics")
    _check_gateway(settings, origins)
    return _with_client_urls(settings, origins)


def _check_urls(settings: Settings, origins: Origins, key: str, prefix: str) -> None:
    """Rejects https without a certificate, and http that other machines can reach. `prefix` is the
    start of the names of the settings for the certificate."""
    files = [f"{prefix}_cert_file", f"{prefix}_key_file"]
    for url in getattr(settings, key):
        parts = urlsplit(url)
        if parts.scheme == "https" and not all(getattr(settings, name) for name in files):
            raise _invalid(origins, key, url, f"{' and '.join(files)} with https")
        is_local = is_loopback(f"tcp://{parts.netloc}")
        if parts.scheme == "http" and not settings.insecure and not is_local:
            expected = "https, or an address of this machine alone, or insecure = true"
            raise _invalid(origins, key, url, expected)


def _check_gateway(settings: Settings, origins: Origins) -> None:
    """Rejects settings that the gateway would reject. The start then fails with a clear error.
    Otherwise the gateway would exit again and again, and the reason would only be in the log."""
    if settings.etcd_client_cert_auth and settings.etcd_trusted_ca_file is None:
        expected = "false without etcd_trusted_ca_file"
        raise _invalid(origins, "etcd_client_cert_auth", True, expected)


def _invalid(origins: Origins, key: str, value: object, expected: str) -> SettingsInvalid:
    return SettingsInvalid(origins.get(key, "default"), key, value, expected)


def _check_times(settings: Settings, origins: Origins) -> None:
    least = HEARTBEATS_PER_ELECTION_MIN * settings.heartbeat_ms
    if settings.election_timeout_ms < least:
        raise _invalid(
            origins,
            "election_timeout_ms",
            settings.election_timeout_ms,
            f"at least {HEARTBEATS_PER_ELECTION_MIN} * heartbeat_ms = {least}",
        )
    if settings.tick_ms > settings.heartbeat_ms:
        raise _invalid(
            origins, "tick_ms", settings.tick_ms, f"at most heartbeat_ms = {settings.heartbeat_ms}"
        )


def _with_role(settings: Settings, own_member: Member | None, origins: Origins) -> Settings:
    if own_member is not None:
        # The other members bootstrap the cluster with their own copy of the list. So this node
        # cannot change its role here.
        if "role" in origins and settings.role != own_member.role:
            raise _invalid(origins, "role", settings.role, f"{own_member.role}, as in members")
        settings = replace(settings, role=own_member.role)
    if settings.join:
        return settings
    roles = {member.role for member in settings.members} or {settings.role}
    if Role.VOTER not in roles:
        key, value = ("members", settings.members) if own_member else ("role", settings.role)
        expected = "at least one voter in a new cluster, or join = the address of one there is"
        raise _invalid(origins, key, value, expected)
    return settings


def _with_binds(settings: Settings, own_member: Member | None) -> Settings:
    binds: dict[str, Any] = {}
    for name, port in _PORTS.items():
        default = getattr(own_member, name) if own_member else f"tcp://127.0.0.1:{port}"
        binds[f"{name}_bind"] = getattr(settings, f"{name}_bind") or default
    return replace(settings, **binds)


def _with_own_member(settings: Settings, own_member: Member | None) -> Settings:
    binds = {name: getattr(settings, f"{name}_bind") for name in _PORTS}
    base = own_member or Member(settings.node_id, **binds, role=settings.role)
    configured = {name: getattr(settings, f"{name}_advertise") for name in _PORTS}
    advertised = replace(base, **{name: address for name, address in configured.items() if address})
    others = [member for member in settings.members if member.node_id != settings.node_id]
    # This node's entry stays as it was listed, because all members must bootstrap with the same
    # list. The node sends different addresses to the cluster when it registers.
    members = sorted([*others, own_member or advertised], key=lambda member: member.node_id)
    fields: dict[str, Any] = {f"{name}_advertise": getattr(advertised, name) for name in _PORTS}
    return replace(settings, members=tuple(members), **fields)


def _with_client_urls(settings: Settings, origins: Origins) -> Settings:
    """Fills in the URLs that etcd clients receive in the member list. Raises SettingsInvalid for
    URLs that the cluster would refuse."""
    try:
        urls = settings.etcd_advertise
        if "etcd_advertise" not in origins:
            host = parse_bind_address(settings.client_advertise).host
            # If the system chooses the port, it is not known yet.
            fixed = [url for url in settings.etcd if parse_listen_url(url).port]
            urls = tuple(_with_host(url, host) for url in fixed)
        urls = tuple(split_urls(",".join(urls)))
    except BadAddress as error:
        key = "etcd_advertise" if "etcd_advertise" in origins else "etcd"
        raise _invalid(origins, key, getattr(settings, key), f"URLs ({error})") from None
    if len(",".join(urls)) > TEXT_CHARACTERS_MAX:
        expected = f"URLs of at most {TEXT_CHARACTERS_MAX} characters together"
        raise _invalid(origins, "etcd_advertise", urls, expected)
    return replace(settings, etcd_advertise=urls)


def _with_host(url: str, host: str) -> str:
    """Replaces a wildcard host by `host`, because clients cannot connect to a wildcard."""
    parsed = parse_listen_url(url)
    if not parsed.address.is_wildcard:
        return url
    return f"{parsed.scheme}://{str(Address(host, parsed.port)).removeprefix('tcp://')}"


def _check_binds(settings: Settings, origins: Origins) -> None:
    binds = {f"{name}_bind": getattr(settings, f"{name}_bind") for name in _PORTS}
    allows_remote = settings.insecure or settings.secret_file is not None
    for key, address in binds.items():
        any_port = parse_bind_address(address).port == 0
        if not any_port and list(binds.values()).count(address) > 1:
            raise _invalid(origins, key, address, "a different address for each of the sockets")
        if not allows_remote and not is_loopback(address):
            raise _invalid(
                origins,
                key,
                address,
                "a loopback address, or secret_file (`metastore secret create` makes one), or "
                "insecure = true (nothing is encrypted then)",
            )


def _check_reachable(settings: Settings, origins: Origins) -> None:
    """Rejects addresses that other nodes cannot connect to: wildcards and port 0. If a node forms a
    cluster alone, it may use port 0 and sends the chosen port to the cluster (sockets.py)."""
    _check_remote_join(settings, origins)
    is_alone = len(settings.members) == 1 and not settings.join
    for name, address in zip(_PORTS, settings.own_member.addresses, strict=True):
        key = f"{name}_advertise"
        if key in origins or settings.join or is_alone:
            expected = "an address that others can connect to, with a host and a port"
            if not _is_reachable(address, is_alone and key not in origins):
                raise _invalid(origins, key, address, expected)
    if is_alone:
        return
    for member in settings.members:
        if not all(map(_is_reachable, member.addresses)):
            expected = "addresses with a host and a port to connect to"
            raise _invalid(origins, "members", str(member), expected)


def _check_remote_join(settings: Settings, origins: Origins) -> None:
    """Rejects loopback addresses if the node joins a cluster on other machines.

    When the node registers, its addresses replace those of `metastore member add`. Nodes on other
    machines cannot connect to a loopback address."""
    if not settings.join or any(map(is_loopback, settings.join)):
        return
    for name, address in zip(_PORTS, settings.own_member.addresses, strict=True):
        if f"{name}_advertise" not in origins and is_loopback(address):
            expected = (
                "an address that the nodes at join can connect to; set it, or list this node in "
                "members"
            )
            raise _invalid(origins, f"{name}_bind", address, expected)


def is_loopback(address: str) -> bool:
    return parse_bind_address(address).is_loopback


def _is_reachable(address: str, any_port: bool = False) -> bool:
    try:
        parsed = parse_bind_address(address) if any_port else parse_connect_address(address)
    except BadAddress:
        return False
    return not parsed.is_wildcard
