"""The options of `metastore gateway`: a node's `etcd` settings, plus a few more.

Values come from the command line and from METASTORE_GATEWAY_* environment variables. This module
must work without the [etcd] extra, because `metastore --help` imports it.
"""

import re
from collections.abc import Mapping
from dataclasses import MISSING, Field, dataclass, fields
from pathlib import Path
from typing import Any

import click

from metastore.base import log_lines
from metastore.base.etcd_options import CONNECTIONS_MAX
from metastore.node.settings.gateway import EtcdSettings, gateway_flag, parse_gateway_urls
from metastore.node.settings.values import (
    Choice,
    number_from,
    parse_flag,
    parse_path_or_nothing,
    setting,
)
from metastore.transport.addresses import TLS_SCHEMES, parse_node_address
from metastore.transport.errors import BadAddress

# Only a node that starts its gateway sets these.
_HIDDEN = ("etcd_advertise", "etcd_peer_urls", "until_stdin_ends", "ready_fd", "private_id")


class GatewaySettingsInvalid(Exception):
    """Raised if an option is invalid. The message names the option and the expected value."""


@dataclass(frozen=True, kw_only=True, repr=False)
class GatewaySettings(EtcdSettings):
    """The settings of a gateway. Raises GatewaySettingsInvalid if they are inconsistent."""

    node: str = setting(str, "Address of the node, as HOST or HOST:PORT.")
    etcd: tuple[str, ...] = setting(
        parse_gateway_urls,
        "URLs to listen on for etcd clients.",
        ("http://127.0.0.1:2379",),
        item="URL",
    )
    secret_file: Path | None = setting(  # noqa: RUF009 - setting() returns a dataclass field
        parse_path_or_nothing,
        "Path of the cluster's secret file. [env METASTORE_SECRET_FILE]",
        None,
    )
    connections_max: int = setting(
        number_from(1, 1 << 31), "Maximum number of concurrent connections.", CONNECTIONS_MAX
    )
    insecure: bool = setting(
        parse_flag,
        "Allow other machines to use plain http and, without a secret, to connect anonymously.",
        False,
    )
    log_level: str = setting(Choice(*log_lines.LEVELS), "Minimum level of log messages.", "info")
    log_format: str = setting(Choice(*log_lines.FORMATS), "Format of the log.", "console")
    until_stdin_ends: bool = setting(parse_flag, "Exit when the node exits.", False)
    ready_fd: int = setting(
        number_from(0, 1 << 31), "File descriptor of a pipe for heartbeats to the node.", -1
    )
    private_id: str = setting(
        str, "Client ID to use with a node that serves only this gateway.", ""
    )

    @property
    def needs_credential(self) -> bool:
        """Whether anonymous callers are rejected, even while etcd's auth is disabled."""
        return self.secret_file is not None and not self.etcd_insecure_anonymous

    def __post_init__(self) -> None:
        try:
            parse_node_address(self.node)
        except BadAddress as error:
            raise GatewaySettingsInvalid(f"--node: {error}") from None
        has_tls = any(url.lower().startswith(TLS_SCHEMES) for url in self.etcd + self.etcd_metrics)
        if has_tls and not (self.etcd_cert_file and self.etcd_key_file):
            raise GatewaySettingsInvalid("https requires --cert-file and --key-file")
        if not self.insecure:
            self._check_public_urls()
        if self.etcd_client_cert_auth and self.etcd_trusted_ca_file is None:
            raise GatewaySettingsInvalid("--client-cert-auth requires --trusted-ca-file")
        if self.etcd_tls_min_version > self.etcd_tls_max_version:
            raise GatewaySettingsInvalid(
                "--tls-min-version must not be higher than --tls-max-version"
            )

    def _check_public_urls(self) -> None:
        if urls := self.public_etcd_urls("http"):
            raise GatewaySettingsInvalid(
                f"--listen {urls[0]}: other machines can reach this address; use https with "
                "certificates, or pass --insecure"
            )
        if urls := self.unprotected_https_urls(self.secret_file):
            raise GatewaySettingsInvalid(
                f"--listen {urls[0]}: anyone who can reach this address is an administrator until "
                "auth is enabled; pass --secret-file, --trusted-ca-file or --insecure-anonymous"
            )


def _option(field: Field[Any]) -> click.Option:
    flag, parse, item = gateway_flag(field.name), field.metadata["parse"], field.metadata["item"]
    variable = "METASTORE_GATEWAY_" + flag[2:].upper().replace("-", "_")
    text = re.sub(r"`(etcd_\w+)`", lambda name: gateway_flag(name[1]), field.metadata["help"])
    if field.default and field.default is not MISSING:
        text += f"  [default: {','.join(field.default) if item else field.default}]"
    return click.Option(
        [flag, field.name],
        help=text,
        metavar="|".join(parse.words) if isinstance(parse, Choice) else item or "VALUE",
        envvar=["METASTORE_SECRET_FILE", variable] if field.name == "secret_file" else variable,
        is_flag=parse is parse_flag or None,
        multiple=bool(item),
        required=field.default is MISSING,
        hidden=field.name in _HIDDEN,
    )


OPTIONS = sorted(map(_option, fields(GatewaySettings)), key=lambda option: not option.required)


def settings_of(given: Mapping[str, Any]) -> GatewaySettings:
    """Returns the settings for the values that click has parsed with OPTIONS. Raises
    GatewaySettingsInvalid."""
    values = {}
    for field in fields(GatewaySettings):
        try:
            if given[field.name] not in (None, ()):
                values[field.name] = field.metadata["parse"](given[field.name])
        except ValueError as error:
            raise GatewaySettingsInvalid(f"{gateway_flag(field.name)}: expected {error}") from None
    return GatewaySettings(**values)
