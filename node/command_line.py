"""Builds the command line that starts a node. Every launcher of nodes uses this module."""

import sys
from collections.abc import Mapping, Sequence

MODULE = "metastore.node"
# With -P, a file in the working directory cannot replace a module.
PROGRAM = (sys.executable, "-P", "-m", MODULE)


def node_command(settings: Mapping[str, object], program: Sequence[str] = PROGRAM) -> list[str]:
    """Returns the command that starts a node with these settings.

    The names are those of docs/operations/settings.md. A setting with the value None is left out.
    For a list, the flag is repeated. `program` is the part before the flags."""
    command = list(program)
    for name, value in settings.items():
        for item in value if isinstance(value, list | tuple) else [value]:
            if item is not None:
                text = str(item).lower() if isinstance(item, bool) else str(item)
                command += [flag_name(name), text]
    return command


def flag_name(setting: str) -> str:
    return "--" + setting.replace("_", "-")
