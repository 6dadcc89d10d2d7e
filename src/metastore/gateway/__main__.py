"""Runs `python -m metastore.gateway`, which serves the etcd API of one node. See process.py."""

import signal

from metastore.base.private_files import make_new_files_private
from metastore.base.standard_streams import open_missing_streams

if __name__ == "__main__":
    # Loading takes a second. Ctrl-C must end the process without a traceback during this time.
    # Later, process.py handles the signal.
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    open_missing_streams()  # must run before any import that opens file descriptors
    make_new_files_private()

    from metastore.gateway.process import main

    main()
