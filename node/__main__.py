"""The entry point of `python -m metastore.node`. See process.py."""

import sys

from metastore.base.private_files import make_new_files_private
from metastore.base.standard_streams import open_missing_streams
from metastore.node.process import main

if __name__ == "__main__":
    open_missing_streams()
    make_new_files_private()
    sys.exit(main())
