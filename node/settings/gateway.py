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
    """Parses a comma-separated string, or a list of such strings. HOST:PORT means http://HOST:PORT.
    Raises ValueError."""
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
        raise ValueError("a string")
    return value


def parse_auth_token(value: object) -> str:
    """Returns the text with absolute paths of the key files. The gateway checks the rest."""
    return re.sub(
        r"(,(?:pub|priv)-key=)([^,]+)",
        lambda option: f"{option[1]}{parse_path(option[2])}",
        parse_text(value),
    )


def parse_cipher_suites(value: object) -> str:
    # Imported here, because most nodes never need the `ssl` module.
    from metastore.base.tls import openssl_ciphers

    try:
        openssl_ciphers(text := "" if value == "" else parse_text(value))
    except TlsFilesInvalid as error:
        raise ValueError(f"names like TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256 ({error})") from None
    return text


@dataclass(frozen=True, kw_only=True)
class EtcdSettings:
    """The settings of the etcd gateway, which runs only if `etcd` is not empty."""

    etcd: tuple[str, ...] = setting(
        parse_gateway_urls,
        "The URLs on which this node serves etcd clients, each as http://HOST:PORT, "
        "https://HOST:PORT, unix://PATH or unixs://PATH (with TLS). The node starts and "
        "supervises a gateway process for them. Requires the `[etcd]` extra.",
        (),
        item="URL",
        wrong="If a port is in use, a new node fails to start (exit code 5). A node with data "
        "keeps retrying, logs each failure, and does not become ready.",
    )
    etcd_advertise: tuple[str, ...] = setting(
        parse_advertised_urls,
        "The client URLs advertised to etcd clients in the member list. Defaults to `etcd`, using "
        "the host of the node's address if `etcd` listens on all interfaces.",
        (),
        item="URL",
    )
    etcd_peer_urls: tuple[str, ...] = setting(
        parse_urls,
        "The peer URLs advertised to etcd clients in the member list, unless `etcdctl member add` "
        "or `member update` specified others. One of them must have the host and port of "
        "`address`. Defaults to that address with http. Set by `metastore etcd`.",
        (),
        item="URL",
        wrong="If no URL matches the address, the default applies. kubeadm identifies its member "
        "by this URL.",
    )
    etcd_metrics: tuple[str, ...] = setting(
        parse_gateway_urls,
        "Additional URLs on which the gateway serves /metrics and /health.",
        (),
        item="URL",
        wrong="See `etcd`.",
    )
    etcd_cert_file: Path | None = setting(  # noqa: RUF009 - setting() returns a field()
        parse_path_or_nothing,
        "The gateway's TLS certificate for https. It is reloaded when the file changes.",
        None,
    )
    etcd_key_file: Path | None = setting(  # noqa: RUF009 - setting() returns a field()
        parse_path_or_nothing,
        "The private key for `etcd_cert_file`.",
        None,
    )
    etcd_trusted_ca_file: Path | None = setting(  # noqa: RUF009 - setting() returns a field()
        parse_path_or_nothing,
        "The CA certificates used to verify client certificates. If it is set, every TLS client "
        "needs a certificate.",
        None,
    )
    etcd_client_cert_auth: bool = setting(
        parse_flag,
        "Requires clients to present a certificate signed by a CA in `etcd_trusted_ca_file`. The "
        "certificate's common name is used as the user name.",
        False,
        wrong="If it is false, a certificate names no user. Either way, a trusted certificate has "
        "full access until you run `etcdctl auth enable`, even if the cluster has a secret.",
    )
    etcd_tls_min_version: str = setting(
        Choice(*etcd_options.TLS_VERSIONS),
        "The minimum TLS version that the gateway accepts: `TLS1.2` or `TLS1.3`.",
        etcd_options.TLS_VERSIONS[0],
    )
    etcd_tls_max_version: str = setting(
        Choice(*etcd_options.TLS_VERSIONS),
        "The maximum TLS version that the gateway accepts.",
        etcd_options.TLS_VERSIONS[-1],
    )
    etcd_cipher_suites: str = setting(
        parse_cipher_suites,
        "A comma-separated list of the cipher suites that the gateway accepts for TLS 1.2, by "
        "their standard names. Defaults to the suites that Python considers secure.",
        "",
    )
    etcd_insecure_anonymous: bool = setting(
        parse_flag,
        "Allows the gateway to serve clients without a token, password or certificate, as etcd "
        "does. It is needed for that if the cluster has a secret, and also for an https URL that "
        "other machines can reach.",
        False,
        wrong="Until you run `etcdctl auth enable`, anyone who can reach the gateway is an "
        "administrator. `status`, `doctor` and the dashboard report this setting.",
    )
    etcd_auth_token: str = setting(
        parse_auth_token,
        "The type of authentication token for users of the etcd API: `simple`, or "
        "`jwt,pub-key=FILE,priv-key=FILE,sign-method=NAME`.",
        "simple",
        wrong="If the nodes have different values, they refuse each other's tokens.",
    )
    etcd_auth_token_ttl_s: int = setting(
        number_from(1, 1 << 31),
        "The number of seconds after which an unused simple token expires.",
        etcd_options.TOKEN_TTL_S,
    )
    etcd_bcrypt_cost: int = setting(
        number_from(etcd_options.BCRYPT_COST_MIN, etcd_options.BCRYPT_COST_MAX),
        "The bcrypt cost for hashing new passwords. Each increment doubles the time that a login "
        "takes.",
        etcd_options.BCRYPT_COST,
    )
    etcd_version: str = setting(
        etcd_options.parse_version,
        "The etcd version that the gateway reports. This does not affect which features the "
        "gateway provides.",
        etcd_options.ETCD_VERSION,
        wrong="If the version is too old, tools such as kubeadm refuse to work, and others "
        "disable features.",
    )
    etcd_watch_progress_ms: int = setting(
        number_from(1, 1 << 40),
        "The interval between progress notifications for idle watches that request them. Use 5000 "
        "for Kubernetes.",
        etcd_options.PROGRESS_MS,
        wrong="With a long interval, an idle watch may find its revision compacted when it "
        "reconnects. With a short interval, many idle watches cost CPU time.",
    )
    etcd_learners_max: int = setting(
        number_from(0, MEMBERS_MAX),
        "The maximum number of learners that `etcdctl member add --learner` allows.",
        etcd_options.LEARNERS_MAX,
        wrong="Many learners catching up at the same time put load on the leader.",
    )
    etcd_force_member_changes: bool = setting(
        parse_flag,
        "Allows etcd clients to change the membership while some members are down or have not "
        "started, like etcd's `--strict-reconfig-check=false`.",
        False,
        wrong="After such a change, the running voters may no longer form a majority, which makes "
        "the cluster unavailable.",
    )
    etcd_streams_max: int = setting(
        number_from(1, etcd_options.STREAMS_SETTING_MAX),
        "The maximum number of concurrent calls on one HTTP/2 connection.",
        etcd_options.STREAMS_MAX,
        wrong="With a small value, a client's calls block until its watches and other calls "
        "finish.",
    )

    def public_etcd_urls(self, scheme: str) -> list[str]:
        """Returns the URLs in `etcd` that other machines can reach. `scheme` is http or https."""
        urls = (url for url in self.etcd if url.lower().startswith(f"{scheme}:"))
        return [url for url in urls if not parse_listen_url(url).address.is_loopback]

    def unprotected_https_urls(self, secret_file: Path | None) -> list[str]:
        """Returns the public https URLs that would admit anonymous clients although no setting of
        the gateway allows it. A server certificate alone authenticates no client."""
        if secret_file or self.etcd_trusted_ca_file or self.etcd_insecure_anonymous:
            return []
        return self.public_etcd_urls("https")
