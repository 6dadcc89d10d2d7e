#!/usr/bin/env python3
"""Starts a local cluster of real node processes, prints its addresses, and runs until Ctrl-C.

    python3 scripts/launch_local_cluster.py [--nodes N] [--engine memory|rocksdb] [--data-dir DIR]
                                            [--base-port P] [--secret] [--etcd] [--detach]
    python3 scripts/launch_local_cluster.py --stop [--data-dir DIR]
    python3 scripts/launch_local_cluster.py --start NODE_ID [--data-dir DIR]

Requires only Python 3.14 with venv. The script creates an environment in .venv, or in build/venv if
you have your own .venv. It then runs that environment's `metastore local` with the same options.
Add --help to that command for details.
"""

import sys

from support import environment


def main() -> None:
    arguments = sys.argv[1:]
    if {"-h", "--help"} & set(arguments):
        print(__doc__)  # without an environment
        return
    is_wanted = {"rocksdb": "rocksdb" in " ".join(arguments), "etcd": "--etcd" in arguments}
    environment.enter(extras=[name for name, wanted in is_wanted.items() if wanted])
    sys.argv[1:] = ["local", *arguments]
    from metastore.cli.main import main as metastore

    metastore()


if __name__ == "__main__":
    main()
