"""All settings of a gateway: defines and checks the options of `metastore gateway`.

The values come from the command line and from METASTORE_GATEWAY_* variables. The module opens no
files and no sockets.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, TypeVar
from urllib.parse import urlsplit

import click

from metastore.base import etcd_options, log_lines
from metastore.transport.addresses import (
    TLS_SCHEMES,
    Address,
    parse_node_address,
    socket_path_or_none,
)
from metastore.transport.errors import BadAddress

DEFAULT_LISTEN = "http://127.0.0.1:2379"
SIMPLE_TOKENS = "simple"
CONNECTIONS_MAX = 10_000

Command = TypeVar("Command", bound=Callable[..., Any])


class GatewaySettingsInvalid(Exception):
    """Raised if an option cannot be used. The message names the option and the expected value."""


@dataclass(frozen=True, kw_only=True)
class GatewaySettings:
    """The settings of a gateway. `node` is the address of its node, HOST or HOST:PORT."""

    node: str
    listen: Sequence[str] = (DEFAULT_LISTEN,)
    listen_metrics: Sequence[str] = ()
    secret_file: Path | None = None  # for the connections to its node
    cert_file: Path | None = None  # the TLS certificate for clients
    cert_key_file: Path | None = None
    trusted_ca_file: Path | None = None
    client_cert_auth: bool = False
    auth_token: str = SIMPLE_TOKENS
    auth_token_ttl_s: int = etcd_options.TOKEN_TTL_S
    bcrypt_cost: int = etcd_options.BCRYPT_COST
    tls_min_version: str = etcd_options.TLS_VERSIONS[0]
    tls_max_version: str = etcd_options.TLS_VERSIONS[-1]
    cipher_suites: str = ""
    etcd_version: str = etcd_options.ETCD_VERSION
    watch_progress_ms: int = etcd_options.PROGRESS_MS
    learners_max: int = etcd_options.LEARNERS_MAX
    connections_max: int = CONNECTIONS_MAX
    insecure: bool = False
    insecure_anonymous: bool = False
    log_level: str = "info"
    log_format: str = "console"
    advertised: str = ""  # URLs of this gateway; it waits until the member list has them
    until_stdin_ends: bool = False  # set by the node that started the gateway
    ready_fd: int = -1  # set by the same node; a pipe that shows it that the gateway runs
    # Set by the same node, in the environment, if it serves no other client.
    private_id: str = field(default="", repr=False)

    @property
    def needs_credential(self) -> bool:
        """Whether anonymous callers are refused, also while etcd's auth is off."""
        return self.secret_file is not None and not self.insecure_anonymous


def check(settings: GatewaySettings) -> GatewaySettings:
    """Returns the settings if they are valid. Raises GatewaySettingsInvalid otherwise."""
    try:
        parse_node_address(settings.node)
    except BadAddress as error:
        raise GatewaySettingsInvalid(f"--node: {error}") from None
    uses_tls = False
    for option in ("listen", "listen_metrics"):
        for url in getattr(settings, option):
            scheme, host = _parse(option, url)
            uses_tls |= scheme in TLS_SCHEMES
            is_exposed = scheme == "http" and not Address(host, 0).is_loopback
            if option == "listen" and is_exposed and not settings.insecure:
                raise GatewaySettingsInvalid(
                    f"--listen {url}: without TLS only this machine may be served; give https and "
                    "certificates, or --insecure"
                )
    if uses_tls and (settings.cert_file is None or settings.cert_key_file is None):
        raise GatewaySettingsInvalid("https needs --cert-file and --cert-key-file")
    if settings.client_cert_auth and settings.trusted_ca_file is None:
        raise GatewaySettingsInvalid("--client-cert-auth needs --trusted-ca-file")
    if settings.tls_min_version > settings.tls_max_version:
        raise GatewaySettingsInvalid("--tls-min-version is above --tls-max-version")
    try:
        etcd_options.parse_version(settings.etcd_version)
    except ValueError as error:
        raise GatewaySettingsInvalid(f"--etcd-version: expected {error}") from None
    return settings


def _parse(option: str, url: str) -> tuple[str, str]:
    flag = f"--{option.replace('_', '-')}"
    expected = f"{flag} {url!r}: expected http://HOST:PORT, https://HOST:PORT or unix://PATH"
    if socket_path_or_none(url):
        return url.partition(":")[0], "localhost"
    try:
        parts = urlsplit(url)
        port = parts.port
    except ValueError:
        raise GatewaySettingsInvalid(expected) from None
    is_plain = parts.path in ("", "/") and not parts.query and not parts.username
    if parts.scheme not in ("http", "https") or not parts.hostname or port is None or not is_plain:
        raise GatewaySettingsInvalid(expected)
    return parts.scheme, parts.hostname


def _option(name: str, kind: Any, text: str) -> Callable[[Any], Any]:
    """Returns the option for a field of GatewaySettings, with the default of this field."""
    default = getattr(GatewaySettings, name)
    flag = f"--{name.replace('_', '-')}"
    return click.option(flag, type=kind, default=default, show_default=True, help=text)


_POSITIVE = click.IntRange(min=1)
_COSTS = click.IntRange(etcd_options.BCRYPT_COST_MIN, etcd_options.BCRYPT_COST_MAX)
_TLS_VERSIONS = click.Choice(etcd_options.TLS_VERSIONS)
_OPTIONS = (
    click.option(
        "--node", required=True, metavar="ADDRESS", help="The node, as HOST or HOST:PORT."
    ),
    click.option(
        "--listen",
        multiple=True,
        default=(DEFAULT_LISTEN,),
        show_default=True,
        metavar="URL",
        help="Where etcd's clients reach it, gRPC and HTTP on one port. Repeatable.",
    ),
    click.option(
        "--listen-metrics",
        multiple=True,
        metavar="URL",
        help="An additional URL for /metrics and /health. Repeatable.",
    ),
    click.option(
        "--secret-file",
        type=click.Path(path_type=Path),
        envvar="METASTORE_SECRET_FILE",
        help="The secret of the cluster, if it has one. [env METASTORE_SECRET_FILE]",
    ),
    click.option("--cert-file", type=click.Path(path_type=Path), help="The certificate for https."),
    click.option(
        "--cert-key-file",
        type=click.Path(path_type=Path),
        help="The private key of the certificate.",
    ),
    click.option(
        "--trusted-ca-file",
        type=click.Path(path_type=Path),
        help="The certificates of the authorities that sign client certificates.",
    ),
    click.option(
        "--client-cert-auth",
        is_flag=True,
        help="Accept only clients with such a certificate. Its common name is the user.",
    ),
    click.option(
        "--auth-token",
        default=SIMPLE_TOKENS,
        show_default=True,
        metavar="SPEC",
        help="simple, or jwt,pub-key=FILE,priv-key=FILE,sign-method=NAME,ttl=10m.",
    ),
    _option("auth_token_ttl_s", _POSITIVE, "The seconds after which an unused simple token ends."),
    _option("bcrypt_cost", _COSTS, "The cost of the hashes of new passwords."),
    _option("tls_min_version", _TLS_VERSIONS, "The lowest version of TLS."),
    _option("tls_max_version", _TLS_VERSIONS, "The highest version of TLS."),
    _option("cipher_suites", str, "The allowed cipher suites of TLS 1.2, separated by commas."),
    _option("etcd_version", str, "The version of etcd that the gateway reports."),
    _option("watch_progress_ms", _POSITIVE, "The interval of the progress notifications."),
    _option("learners_max", click.IntRange(min=0), "The most learners that MemberAdd allows."),
    _option("connections_max", _POSITIVE, "How many connections are served at once."),
    click.option(
        "--insecure", is_flag=True, help="Allow http on addresses that other machines can reach."
    ),
    click.option(
        "--insecure-anonymous",
        is_flag=True,
        help="Serve callers without a credential, as etcd does, although there is a secret.",
    ),
    click.option(
        "--log-level",
        type=click.Choice(log_lines.LEVELS),
        default="info",
        show_default=True,
        help="The lowest level of events that are logged.",
    ),
    click.option(
        "--log-format",
        type=click.Choice(log_lines.FORMATS),
        default="console",
        show_default=True,
        help="The format of the log: console for people, or json with one object per line.",
    ),
    click.option("--advertised", default="", hidden=True),
    click.option("--until-stdin-ends", is_flag=True, hidden=True),
    click.option("--ready-fd", type=int, default=-1, hidden=True),
    click.option("--private-id", default="", hidden=True),
)


def options(command: Command) -> Command:
    """Adds the options of GatewaySettings to a click command, as keyword arguments."""
    for option in reversed(_OPTIONS):
        command = option(command)
    return command
