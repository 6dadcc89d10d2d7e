"""Records an offline change for the log of the node."""

from pathlib import Path

from metastore.cli.exit_codes import warn
from metastore.node.access.audit import leave_note


def record_action(data_dir: Path, action: str, **fields: str) -> None:
    try:
        leave_note(data_dir, action, **fields)
    except OSError as error:
        warn(f"could not record this {action} in the node's log: {error}")
