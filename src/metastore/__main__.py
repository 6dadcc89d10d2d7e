"""Runs `python -m metastore`, which is equivalent to the `metastore` command."""

from metastore.cli.main import main

if __name__ == "__main__":
    main()
