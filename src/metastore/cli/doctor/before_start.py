"""Checks whether a node can start with its settings, and what could cause problems later.

The checks run the same code as startup. They change nothing, apart from writing a temporary file to
the data directory's disk.
"""

import errno
import os
import shlex
import ssl
import stat
from collections.abc import Iterator, Mapping
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from metastore.base import system
from metastore.base.certificates import not_after
from metastore.base.trusted_paths import descriptor_path, read_bytes
from metastore.cli.doctor.data_directory import check_directory, is_used
from metastore.cli.doctor.disk import check_disk
from metastore.health.findings import CERTIFICATE_DAYS_MIN, ERROR, NOTE, WARNING, Finding
from metastore.node.access.node_keys import read_security
from metastore.node.etcd_gateway import check_installed
from metastore.node.opening import check_engine
from metastore.node.settings import this_machine
from metastore.node.settings.checks import is_loopback
from metastore.node.settings.schema import NodeSettingsInvalid, PackageMissing, Settings
from metastore.node.settings.sources import from_flags, unknown_variables
from metastore.node.storage.identity import DataDirectoryLocked, DataDirectoryUnusable
from metastore.offline.directory import locked
from metastore.transport.addresses import check_listening, parse_bind_address
from metastore.transport.errors import ListenFailed, SecretFileInvalid


def check_ports(settings: Settings) -> Iterator[Finding]:
    for address in settings.listening_addresses:
        try:
            check_listening(address)
        except ListenFailed as error:
            is_in_use = os.strerror(errno.EADDRINUSE) in str(error)
            advice = (
                "set listen to an address of this machine, with ports that this user is allowed "
                "to bind"
            )
            if is_in_use:
                advice = "stop the process that is using the port, or choose another port"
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
                f"this node advertises {host}, which is not an address of this machine",
                "make sure that this address is forwarded to this machine",
            )


# Descriptors for other nodes, files, and the threads of the node; RocksDB needs most of them.
DESCRIPTORS_BESIDE_CLIENTS = 512


def check_start(flags: Mapping[str, Any], environment: Mapping[str, str]) -> Iterator[Finding]:
    """Yields what is wrong with the settings, which are given as for `metastore serve`."""
    try:
        settings = from_flags(flags, environment)
        check_engine(settings)
        check_installed(settings)
    except PackageMissing as error:
        yield Finding(ERROR, "a package is not installed", str(error))
        return
    except NodeSettingsInvalid as error:
        yield Finding(ERROR, str(error), "correct the setting; see docs/operations/settings.md")
        return
    if ignored := unknown_variables(environment):
        text = f"these environment variables do not match any setting: {', '.join(ignored)}"
        yield Finding(WARNING, text, "correct or remove them, because the node ignores them")
    yield from _check_keys(settings)
    yield from _check_certificate(settings.etcd_cert_file, settings.etcd_key_file)
    yield from _check_certificate(settings.metrics_cert_file, settings.metrics_key_file)
    if not _is_running(settings.data_dir):  # a running node has already bound the ports
        yield from check_ports(settings)
    yield from check_reachable(settings)
    yield from _check_descriptors(settings)
    yield from check_disk(settings.data_dir)
    if is_used(settings.data_dir):
        yield from check_directory(settings.data_dir, settings)


def _is_running(data_dir: Path) -> bool:
    try:
        with locked(data_dir):
            return False
    except DataDirectoryLocked:
        return True
    except DataDirectoryUnusable:  # usually the directory does not exist yet
        return False


def _check_keys(settings: Settings) -> Iterator[Finding]:
    try:
        read_security(settings)
    except SecretFileInvalid as error:
        yield Finding(ERROR, str(error), "correct the file; see docs/operations/security.md")
    if settings.insecure and settings.secret_file is None:
        text = "insecure is true, so anyone who can reach this node can read, write and vote"
        yield Finding(NOTE, text, "set secret_file, unless the network is isolated")
    if settings.has_open_gateway:
        text = "the gateway serves unauthenticated clients while etcd auth is disabled"
        advice = "use a secret and tokens, or client certificates; remove etcd_insecure_anonymous"
        yield Finding(WARNING, text, advice)


def _check_certificate(file: Path | None, key_file: Path | None) -> Iterator[Finding]:
    if file is None or key_file is None:
        return
    try:
        with descriptor_path(file) as certificate, descriptor_path(key_file) as key:
            ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).load_cert_chain(certificate, key)
        mode = stat.S_IMODE(key_file.stat().st_mode)
        end = not_after(read_bytes(file))
    except (OSError, ValueError) as error:  # ssl.SSLError is an OSError
        text = f"the certificate {file} cannot be used with the key {key_file}: {error}"
        yield Finding(ERROR, text, "specify a matching certificate and key, both in PEM format")
        return
    if mode & (stat.S_IROTH | stat.S_IWOTH):
        text = f"every user on this machine can read or change {key_file}"
        yield Finding(WARNING, text, f"run `chmod 600 {shlex.quote(str(key_file))}`")
    days = (end - datetime.now(UTC)).days
    if days < CERTIFICATE_DAYS_MIN:
        text = f"the certificate {file} expires on {end:%Y-%m-%d}"
        severity = ERROR if days < 0 else WARNING
        yield Finding(severity, text, "replace the file; a running node reloads it automatically")


def _check_descriptors(settings: Settings) -> Iterator[Finding]:
    limit = system.descriptors_max()  # the node raises its descriptor limit to this value
    wanted = settings.connections_max + DESCRIPTORS_BESIDE_CLIENTS
    if limit < wanted:
        yield Finding(
            WARNING,
            f"the open file limit is {limit}, but connections_max = {settings.connections_max} "
            f"needs about {wanted}",
            "raise the limit (LimitNOFILE in systemd, ulimit -Hn in a shell), or lower "
            "connections_max",
        )
