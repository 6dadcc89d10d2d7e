"""Loads certificates, keys and trusted authorities for TLS, and reloads changed files.

As in etcd, new connections use changed files without a restart. Also as in etcd, clients need a
certificate if there is a file of trusted authorities. Invalid files are an error at startup; on a
reload, the old files remain in use instead.
"""

import logging
import os
import ssl
from collections.abc import Sequence
from dataclasses import dataclass
from functools import reduce
from pathlib import Path
from typing import Any

from metastore.base.etcd_options import TLS_VERSIONS, TlsFilesInvalid
from metastore.base.trusted_paths import descriptor_path, read_bytes

# The first protocol in this list that the client offers, too, is used. A proxy offers both, and can
# pass on gRPC only over HTTP/2.
ALPN = ("h2", "http/1.1")

_VERSIONS = {"TLS1.2": ssl.TLSVersion.TLSv1_2, "TLS1.3": ssl.TLSVersion.TLSv1_3}
# The suites of TLS 1.3. As in etcd, they can be named, and are always on.
_ALWAYS_ON = ("TLS_AES_128_GCM_SHA256", "TLS_AES_256_GCM_SHA384", "TLS_CHACHA20_POLY1305_SHA256")
# From the standard name of a suite to the name in OpenSSL.
_RENAMED = (
    ("TLS_RSA_WITH_", ""),
    ("TLS_", ""),
    ("_WITH", ""),
    ("AES_", "AES"),
    ("_CBC", ""),
    ("POLY1305_SHA256", "POLY1305"),
    ("_", "-"),
)

_log = logging.getLogger("metastore.base.tls")
type _Signature = tuple[tuple[int, int, int, int], ...]


@dataclass(frozen=True, kw_only=True)
class TlsFiles:
    """The paths of PEM files. If `client_cert_auth` is true, the common name of a client's
    certificate is the name of its user. This requires `trusted_ca_file`. `versions` are the lowest
    and the highest version of TLS, and `cipher_suites` is the text for `openssl_ciphers`."""

    cert_file: Path
    key_file: Path
    trusted_ca_file: Path | None = None
    client_cert_auth: bool = False
    versions: tuple[str, ...] = TLS_VERSIONS
    cipher_suites: str = ""
    protocols: tuple[str, ...] = ALPN  # only those that the server speaks

    @property
    def paths(self) -> Sequence[Path]:
        files = (self.cert_file, self.key_file, self.trusted_ca_file)
        return tuple(path for path in files if path is not None)


class Tls:
    """Provides the TLS context for the next handshake."""

    def __init__(self, files: TlsFiles) -> None:
        """Raises TlsFilesInvalid if a file cannot be used."""
        self.files = files
        self._signature = _signature_of(files)
        self._context = _context_of(files)

    def context(self) -> ssl.SSLContext:
        """Returns the context for the current files, or for the last valid ones."""
        signature = _signature_of(self.files)
        if signature != self._signature:
            # The signature is stored even if the files are invalid. Each change then causes one log
            # line, not one for each connection.
            self._signature = signature
            try:
                self._context = _context_of(self.files)
            except TlsFilesInvalid as error:
                _log.error(f"the old TLS certificate remains in use: {error}")
            else:
                _log.info(f"new connections use the new certificate from {self.files.cert_file}")
        return self._context

    def name_of(self, connection: Any) -> str:
        """Returns the common name of the client's certificate if it identifies a user, or ""."""
        if not self.files.client_cert_auth:
            return ""
        certificate = connection.getpeercert() or {}
        # Of several common names, the last one counts, as in etcd.
        subject = dict(pair for part in certificate.get("subject", ()) for pair in part)
        return str(subject.get("commonName", ""))


def openssl_ciphers(suites: str) -> str:
    """Converts the comma-separated standard names of cipher suites to a list for OpenSSL. Returns
    "" for no names, which means the default. Raises TlsFilesInvalid for a suite that this machine
    does not have."""
    if not suites:
        return ""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.set_ciphers("HIGH:!aNULL")
    available = {cipher["name"] for cipher in context.get_ciphers()}
    names = []
    for suite in (part.strip() for part in suites.split(",")):
        if suite not in _ALWAYS_ON:
            names.append(reduce(lambda name, pair: name.replace(*pair), _RENAMED, suite))
            if names[-1] not in available or not suite.startswith("TLS_"):
                raise TlsFilesInvalid(f"the cipher suite {suite!r} is unknown or too weak")
    if not names:
        raise TlsFilesInvalid(
            "none of the cipher suites applies to TLS 1.2; set the minimum TLS version instead"
        )
    return ":".join(names)


def _signature_of(files: TlsFiles) -> _Signature:
    """Returns a value that changes when a file changes. A missing file counts as zeros."""
    found = []
    for path in files.paths:
        try:
            status = os.stat(path)
            # A new owner or mode changes only the ctime, which not every file system maintains.
            found.append((status.st_mtime_ns, status.st_ctime_ns, status.st_size, status.st_ino))
        except OSError:
            found.append((0, 0, 0, 0))
    return tuple(found)


def _context_of(files: TlsFiles) -> ssl.SSLContext:
    if files.client_cert_auth and files.trusted_ca_file is None:
        raise TlsFilesInvalid("client certificates cannot be verified without a trusted CA file")
    for path in files.paths:
        try:
            read_bytes(path)
        except OSError as error:
            raise TlsFilesInvalid(f"{path}: {error.strerror}") from None
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version, context.maximum_version = (_VERSIONS[name] for name in files.versions)
    if ciphers := openssl_ciphers(files.cipher_suites):
        context.set_ciphers(ciphers)
    context.set_alpn_protocols(list(files.protocols))
    _load_certificate(context, files)
    if files.trusted_ca_file is not None:
        _load_authorities(context, files.trusted_ca_file)
        context.verify_mode = ssl.CERT_REQUIRED
        # As in etcd, the file may contain an intermediate authority without its root.
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    return context


def _load_certificate(context: ssl.SSLContext, files: TlsFiles) -> None:
    _load_authorities(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), files.cert_file)
    try:
        # An encrypted key is refused. Without this function, ssl would ask for a password in the
        # terminal.
        with (
            descriptor_path(files.cert_file) as cert_file,
            descriptor_path(files.key_file) as key_file,
        ):
            context.load_cert_chain(cert_file, key_file, password=lambda: "")
    except ssl.SSLError as error:
        reason = "is not a PEM private key without a password"
        if error.reason == "KEY_VALUES_MISMATCH":
            reason = f"is not the private key for {files.cert_file}"
        raise TlsFilesInvalid(f"{files.key_file}: {reason}") from None
    except OSError as error:
        raise TlsFilesInvalid(f"{error.filename or files.key_file}: {error.strerror}") from None


def _load_authorities(context: ssl.SSLContext, path: Path) -> None:
    """Loads trusted certificates. Also used to check the server's own certificate, because the
    error of load_cert_chain does not show which of its two files is invalid."""
    try:
        with descriptor_path(path) as file:
            context.load_verify_locations(file)
    except ssl.SSLError, ValueError:
        raise TlsFilesInvalid(f"{path}: is not a PEM certificate") from None
    except OSError as error:
        raise TlsFilesInvalid(f"{path}: {error.strerror}") from None
