"""Reads when a TLS certificate expires, so that a warning can be given before that."""

from datetime import datetime
from importlib.util import find_spec

_PEM_START = b"-----BEGIN"


def can_read_certificates() -> bool:
    """Returns whether the package cryptography is installed, as with the extra `[etcd]`."""
    return find_spec("cryptography") is not None


def end_of_certificate(data: bytes) -> datetime:
    """Returns when the certificate ends (UTC). `data` is in the format PEM or DER. If it contains
    several certificates, the first one counts. Raises ValueError if there is none."""
    from cryptography import x509

    is_pem = _PEM_START in data
    certificate = (x509.load_pem_x509_certificate if is_pem else x509.load_der_x509_certificate)(
        data
    )
    return certificate.not_valid_after_utc
