"""Runs `python -m metastore.gateway`, which serves the etcd API of one node. See process.py."""

import os
import signal

from metastore.base.private_files import make_new_files_private
from metastore.base.standard_streams import open_missing_streams


def _import_aiohttp() -> None:
    """Imports aiohttp without the certificates of the system. aiohttp loads them for its HTTP
    client, which a gateway never uses. This took a tenth of the start."""
    before = os.environ.get("SSL_CERT_FILE")
    os.environ["SSL_CERT_FILE"] = os.devnull
    import aiohttp  # noqa: F401 - unused here; preloaded while SSL_CERT_FILE is overridden

    if before is None:
        del os.environ["SSL_CERT_FILE"]
    else:
        os.environ["SSL_CERT_FILE"] = before


if __name__ == "__main__":
    # Loading takes a second. Ctrl-C must end the process without a traceback during this time.
    # Later, process.py handles the signal.
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    open_missing_streams()  # must run before any import that opens file descriptors
    make_new_files_private()
    _import_aiohttp()

    from metastore.gateway.process import main

    main()
