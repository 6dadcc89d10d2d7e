"""Checks settings, data directories and backups on this machine.

The checks are in cli/doctor. They are imported only when the command runs.
"""

import os
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime
from pathlib import Path

from metastore.health.findings import WARNING, Finding, duration


def check_settings(arguments: Sequence[str]) -> Iterator[Finding]:
    """Checks the settings of a node, which are given as for `metastore serve`."""
    from metastore.cli.doctor.before_start import check_start

    return check_start(arguments, os.environ)


def check_data_directory(path: Path) -> Iterator[Finding]:
    from metastore.cli.doctor.data_directory import check_directory

    return check_directory(path)


def check_backups(folder: Path, age_s_max: float) -> Iterator[Finding]:
    """Yields a finding if the newest backup in the folder is too old, or if there is none."""
    from metastore.cli.doctor.backup_folder import newest_backup_or_none

    try:
        newest = newest_backup_or_none(folder)
    except OSError as error:
        text = f"the folder {folder} cannot be read: {error.strerror}"
        yield Finding(WARNING, text, "run the command as a user who may read it")
        return
    if newest is None:
        text, advice = f"there is no backup in {folder}", "make one with `metastore backup FILE`"
        yield Finding(WARNING, text, advice)
        return
    age_s = (datetime.now(UTC) - newest.time).total_seconds()
    if age_s > age_s_max:
        text = f"the newest backup, {newest.path}, is {duration(age_s)} old"
        advice = "run `metastore backup FILE`, and check the job that makes the backups"
        yield Finding(WARNING, text, advice)
