"""The settings for the etcd gateway: a part of the schema, and the options of `metastore gateway`.

This module checks the values only as far as possible without the code of the gateway.
"""

import re
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from metastore.base import etcd_options
from metastore.base.etcd_options import TlsFilesInvalid
from metastore.node.settings.values import (
    MEMBERS_MAX,
    Choice,
    number_from,
    parse_flag,
    parse_path,
    parse_path_or_nothing,
    setting,
)
from metastore.transport.addresses import (
    parse_listen_url,
    parse_url,
    socket_path_or_none,
    split_urls,
)
from metastore.transport.errors import BadAddress

URLS_MAX = 16
_GATEWAY_FLAGS = {
    "etcd": "--listen",
    "etcd_metrics": "--listen-metrics",
    "etcd_key_file": "--cert-key-file",
    "etcd_version": "--etcd-version",
}


def gateway_flag(name: str) -> str:
    """Returns the option of `metastore gateway` for a setting."""
    return _GATEWAY_FLAGS.get(name) or "--" + name.removeprefix("etcd_").replace("_", "-")


def parse_listen_urls(value: object) -> tuple[str, ...]:
    """Like parse_urls, for URLs at which a server listens."""
    return parse_urls(value, parse_listen_url)


def parse_gateway_urls(value: object) -> tuple[str, ...]:
    """Like parse_listen_urls, and also accepts Unix sockets."""
    return parse_urls(value, lambda url: socket_path_or_none(url) or parse_listen_url(url))


def parse_advertised_urls(value: object) -> tuple[str, ...]:
    """Like parse_urls, and also accepts Unix sockets."""
    return parse_urls(value, split_urls)


def parse_urls(value: object, parse: Callable[[str], object] = parse_url) -> tuple[str, ...]:
    """Parses a text with commas, or a list of such texts. HOST:PORT means http://HOST:PORT. Raises
    ValueError."""
    texts = [value] if isinstance(value, str) else value
    if not isinstance(texts, list | tuple) or not all(isinstance(text, str) for text in texts):
        raise ValueError("URLs like http://HOST:PORT")
    parts = [part.strip() for text in texts for part in text.split(",")]
    found = tuple(dict.fromkeys(_parse_one(part, parse) for part in parts if part))
    if len(found) > URLS_MAX:
        raise ValueError(f"at most {URLS_MAX} URLs")
    return found


def _parse_one(text: str, parse: Callable[[str], object]) -> str:
    url = (text if "://" in text else f"http://{text}").rstrip("/")
    try:
        parse(url)
    except BadAddress as error:
        expected = "URLs like http://HOST:PORT or https://HOST:PORT"
        raise ValueError(f"{expected} ({error})") from None
    return url


def parse_text(value: object) -> str:
    if not isinstance(value, str) or not value:
        raise ValueError("a text")
    return value


def parse_auth_token(value: object) -> str:
    """Returns the text with absolute paths of the key files. The gateway checks the rest."""
    return re.sub(
        r"(,(?:pub|priv)-key=)([^,]+)",
        lambda option: f"{option[1]}{parse_path(option[2])}",
        parse_text(value),
    )


def parse_cipher_suites(value: object) -> str:
    from metastore.base.tls import openssl_ciphers  # most nodes never load `ssl`

    try:
        openssl_ciphers(text := "" if value == "" else parse_text(value))
    except TlsFilesInvalid as error:
        raise ValueError(f"names like TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256 ({error})") from None
    return text


@dataclass(frozen=True, kw_only=True)
class EtcdSettings:
    """The gateway runs only if `etcd` is not empty."""

    etcd: tuple[str, ...] = setting(
        parse_gateway_urls,
        "The URLs at which this node serves etcd clients, each as http://HOST:PORT, "
        "https://HOST:PORT, unix://PATH or unixs://PATH (with TLS). The node starts a gateway "
        "process for them and keeps it running. This needs the extra `[etcd]`.",
        "If a port is in use, the node does not start (exit code 5), and names the address.",
        (),
        item="URL",
    )
    etcd_advertise: tuple[str, ...] = setting(
        parse_advertised_urls,
        "The URLs that etcd clients receive in the member list. Default: `etcd`, with the host of "
        "the node's address if `etcd` listens on all interfaces.",
        "With wrong URLs, clients that use the member list cannot connect.",
        (),
        item="URL",
    )
    etcd_peer_urls: tuple[str, ...] = setting(
        parse_urls,
        "The peer URLs that etcd clients receive in the member list, unless `etcdctl member add` "
        "or `member update` gave others. One of them has the host and the port of `address`. "
        "Default: that address with http. `metastore etcd` sets this.",
        "If no URL fits the address, the default applies. kubeadm finds its member by this URL.",
        (),
        item="URL",
    )
    etcd_metrics: tuple[str, ...] = setting(
        parse_gateway_urls,
        "Additional URLs at which the gateway serves /metrics and /health.",
        "See `etcd`.",
        (),
        item="URL",
    )
    etcd_cert_file: Path | None = setting(  # noqa: RUF009 - returns a field
        parse_path_or_nothing,
        "The certificate of the gateway for https. The gateway reads it again when it changes.",
        "Clients that do not trust the certificate cannot connect.",
        None,
    )
    etcd_key_file: Path | None = setting(  # noqa: RUF009 - returns a field
        parse_path_or_nothing, "The private key of this certificate.", "See `etcd_cert_file`.", None
    )
    etcd_trusted_ca_file: Path | None = setting(  # noqa: RUF009 - returns a field
        parse_path_or_nothing,
        "The certificates of the authorities that sign client certificates.",
        "With the wrong file, all clients are rejected, or unintended ones accepted.",
        None,
    )
    etcd_client_cert_auth: bool = setting(
        parse_flag,
        "Accepts only clients with a certificate that `etcd_trusted_ca_file` covers. The common "
        "name of the certificate is the user.",
        "If it is false, clients need a token or a password, unless the cluster has no secret.",
        False,
    )
    etcd_tls_min_version: str = setting(
        Choice(*etcd_options.TLS_VERSIONS),
        "The lowest version of TLS that the gateway accepts: `TLS1.2` or `TLS1.3`.",
        "Clients without an accepted version cannot connect.",
        etcd_options.TLS_VERSIONS[0],
    )
    etcd_tls_max_version: str = setting(
        Choice(*etcd_options.TLS_VERSIONS),
        "The highest version of TLS that the gateway accepts.",
        "See `etcd_tls_min_version`.",
        etcd_options.TLS_VERSIONS[-1],
    )
    etcd_cipher_suites: str = setting(
        parse_cipher_suites,
        "The cipher suites that the gateway accepts with TLS 1.2, by their standard names and "
        "separated by commas. Default: those that Python considers secure.",
        "Clients without one of these suites cannot connect.",
        "",
    )
    etcd_insecure_anonymous: bool = setting(
        parse_flag,
        "Lets the gateway serve callers without a token, a password or a certificate, as etcd "
        "does, although the cluster has a secret.",
        "Until `etcdctl auth enable`, everybody who reaches the gateway is an administrator. "
        "`status`, `doctor` and the dashboard show this setting.",
        False,
    )
    etcd_auth_token: str = setting(
        parse_auth_token,
        "The kind of tokens for users of the etcd API: `simple`, or `jwt,pub-key=FILE,priv-"
        "key=FILE,sign-method=NAME`.",
        "If the nodes have different values, they refuse each other's tokens.",
        "simple",
    )
    etcd_auth_token_ttl_s: int = setting(
        number_from(1, 1 << 31),
        "The seconds after which a simple token ends if it is not used.",
        "With a short time, idle clients must log in again. With a long one, a stolen token is "
        "valid for longer.",
        etcd_options.TOKEN_TTL_S,
    )
    etcd_bcrypt_cost: int = setting(
        number_from(etcd_options.BCRYPT_COST_MIN, etcd_options.BCRYPT_COST_MAX),
        "The cost of the hashes of new passwords. Each step doubles the time of a login.",
        "With a low cost, passwords are easier to guess from a backup.",
        etcd_options.BCRYPT_COST,
    )
    etcd_version: str = setting(
        etcd_options.parse_version,
        "The version of etcd that the gateway reports. It does not change what the gateway serves.",
        "Programs such as kubeadm refuse a version that is too old for them, and others leave "
        "features unused.",
        etcd_options.ETCD_VERSION,
    )
    etcd_watch_progress_ms: int = setting(
        number_from(1, 1 << 40),
        "The interval of the progress notifications for watches that request them and have no "
        "events. Use 5000 for Kubernetes.",
        "With a long interval, a quiet watch that reconnects can find its revision compacted. "
        "With a short one, many quiet watches cost processor time.",
        etcd_options.PROGRESS_MS,
    )
    etcd_learners_max: int = setting(
        number_from(0, MEMBERS_MAX),
        "The number of learners above which `etcdctl member add --learner` is refused.",
        "Many learners that catch up at the same time load the leader.",
        etcd_options.LEARNERS_MAX,
    )
    etcd_force_member_changes: bool = setting(
        parse_flag,
        "Lets etcd clients change the members although some are down or have not started, like "
        "`--strict-reconfig-check=false` of etcd.",
        "After such a change, the running voters may be no majority, and the cluster stops.",
        False,
    )
    etcd_streams_max: int = setting(
        number_from(1, etcd_options.STREAMS_SETTING_MAX),
        "The number of calls that one HTTP/2 connection can have open at a time.",
        "With a small value, the calls of a client wait until its watches and other calls end.",
        etcd_options.STREAMS_MAX,
    )
