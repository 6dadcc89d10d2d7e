"""`python -m metastore.node`: runs one node. Everything is in process.py."""

import sys

from metastore.node import gc_tuning
from metastore.transport.files.private_files import make_new_files_private
from metastore.transport.process.standard_streams import open_missing_streams

if __name__ == "__main__":
    open_missing_streams()
    make_new_files_private()
    gc_tuning.disable_while_loading()

    from metastore.node.process import main

    sys.exit(main())
