"""Decides and checks the settings of a folder's node, without changing any file.

The working directory is the folder. Of these sources, the first that has a setting wins:

1. `Start.settings`: what the user has passed to `open`.
2. The data, for the engine, if it is stored in RocksDB.
3. `Start.known`: the settings of the user's previous node, unless the FolderState is NORMAL.
4. `LastStart.settings`: what the folder remembers.
5. The file that the setting `config` names.

The first four together are the "given" settings, which the folder remembers for its next start.
"""

import os
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from enum import Enum, auto
from pathlib import Path
from typing import Any

from metastore.embedded import files
from metastore.embedded.control import LOG
from metastore.embedded.messages import Start
from metastore.embedded.permissions import UnsafeFolder
from metastore.node.opening import check_start
from metastore.node.settings.checks import without_network
from metastore.node.settings.schema import NodeSettingsInvalid, Settings, schema
from metastore.node.settings.sources import combine, read_file
from metastore.node.storage.identity import (
    IDENTITY_FILE,
    DataDirectoryForeign,
    read_identity,
    stored_engine,
)

_ADDRESSING = ("members", "address", "listen", "join")
_OF_CLUSTER = ("members", "join", "config")
# Settings that identify the data, so a restored folder must keep its own values.
_OF_DATA = {"cluster_id", "node_id"}


class StillRefused(Exception):
    """Raised instead of starting with data and settings that the cluster has already rejected."""


class FolderState(Enum):
    """The state of the folder's saved settings, compared with those of a user's previous node."""

    NEW = auto()  # nothing: it is new, or was emptied and belonged to no cluster
    LOST_ITS_MEMBERS = auto()  # not the user's cluster: it was replaced, or the cluster refused it
    RESTORED = auto()  # at most its IDs and its engine, as after a restore from a backup
    NORMAL = auto()


def checked_settings(
    last: files.LastStart, start: Start, *, is_fallback: bool = False
) -> tuple[dict[str, str], dict[str, Any] | None, Settings]:
    """Returns the given settings, the values in their file, and the resulting node settings. Raises
    StillRefused, or the errors of exit_codes.py."""
    given = _merged(last, start)
    _check_not_copy_of_member(last, given)
    _check_not_refused(given)
    config = _config_or_none(given.get("config"), last, start, is_fallback=is_fallback)
    _check(settings := _load(given, config))
    return given, config, settings


def would_change(running: files.LastStart, start: Start, engine: str) -> bool:
    """Returns whether a user's start changes the settings of the running node."""
    implied = {"engine": engine}
    wanted = without_empty(_merged(running, start))
    if implied | wanted != implied | without_empty(running.settings):
        return True
    config_path = start.settings.get("config", "")
    if not (os.path.isfile(config_path) and os.access(config_path, os.R_OK)):
        return False  # the file may exist only in the user's container
    try:
        return read_file(Path(config_path)) != running.config
    except NodeSettingsInvalid:
        return True  # the successor reports the error to the user, and this node keeps running


def changes_cluster(last: files.LastStart, given: dict[str, str]) -> bool:
    """Returns whether a folder that has run before is now told of other members."""
    return bool(last.folder) and _only(_OF_CLUSTER, last.settings) != _only(_OF_CLUSTER, given)


def placement_of(settings: dict[str, str]) -> dict[str, str]:
    """Returns the settings that place a node in a cluster, and to which a refusal applies."""
    return _only((*_ADDRESSING, "config"), settings)


def lacks_secret(settings: Settings) -> bool:
    return settings.secret_file == Path(files.SECRET) and not os.path.lexists(files.SECRET)


def without_empty(settings: dict[str, str]) -> dict[str, str]:
    return {name: value for name, value in settings.items() if value}


def _only(names: Sequence[str], settings: dict[str, str]) -> dict[str, str]:
    return {name: settings[name] for name in names if settings.get(name)}


def _merged(last: files.LastStart, start: Start) -> dict[str, str]:
    """Returns the settings for this start. Empty values stay, as a record of a deliberate reset."""
    remembered, engine = last.settings, stored_engine(Path(files.DATA))
    if engine == "memory" and remembered.get("engine") == "rocksdb":
        # Converting the data to RocksDB takes an explicit setting, not a remembered one.
        remembered = remembered | {"engine": ""}
    match _state_of(last, start.known):
        case FolderState.NEW | FolderState.LOST_ITS_MEMBERS:
            # The user of a member must never get a store of its own.
            remembered = remembered | start.known
        case FolderState.RESTORED:
            remembered = remembered | {n: v for n, v in start.known.items() if n not in _OF_DATA}
        case FolderState.NORMAL:
            pass  # another user may have changed the settings since this one learned them
    if engine == "rocksdb":  # the remembered engine may predate a conversion to RocksDB
        remembered = remembered | {"engine": engine}
    names = {"config", *(entry.name for entry in schema())} - {"data_dir"}
    return {name: value for name, value in (remembered | start.settings).items() if name in names}


def _state_of(last: files.LastStart, known: dict[str, str]) -> FolderState:
    is_forgotten = placement_of(known) == last.forgotten
    has_lost_list = _only(_OF_CLUSTER, known) and last.settings.keys().isdisjoint(_OF_CLUSTER)
    if is_forgotten or has_lost_list:
        return FolderState.LOST_ITS_MEMBERS
    if not Path(files.LAST_START).exists():
        return FolderState.NEW
    if last.settings.keys() <= {*_OF_DATA, "engine"}:
        return FolderState.RESTORED
    return FolderState.NORMAL


def _check_not_copy_of_member(last: files.LastStart, settings: dict[str, str]) -> None:
    """Raises DataDirectoryForeign if this folder would impersonate a member whose own folder still
    exists. While that member is stopped, the cluster could not tell them apart."""
    if not last.others or placement_of(settings) != placement_of(last.settings):
        return
    own, original = (Path(folder, files.DATA, IDENTITY_FILE) for folder in ("", last.folder))
    with suppress(OSError):
        is_same = read_identity(own).directory_id == read_identity(original).directory_id
        if is_same and not Path(last.folder).samefile("."):
            raise DataDirectoryForeign(
                f"it is a copy of the member in {last.folder}, and would write to that member's "
                "cluster. To inspect the data, restore a backup. To move the member, rename the "
                "old folder"
            )


def _check_not_refused(settings: dict[str, str]) -> None:
    """Raises StillRefused, or the errors of `files.read_json`."""
    with suppress(FileNotFoundError):
        refusal = files.read_json(Path(files.REFUSAL), files.Refusal)
        if refusal.settings == placement_of(settings):
            raise StillRefused(refusal.text)


def _config_or_none(
    path: str | None, last: files.LastStart, start: Start, *, is_fallback: bool
) -> dict[str, Any] | None:
    """Returns the values in the settings file. They are those of the last start in a fallback, or
    if this user has not named the file and cannot read it. Raises NodeSettingsInvalid."""
    if not path:
        return None
    is_remembered = last.config is not None and path == last.settings.get("config")
    if is_remembered and is_fallback:
        return last.config
    if is_remembered and "config" not in start.settings and not os.access(path, os.R_OK):
        LOG.warning("cannot read %s; using its values from the last start", path)
        return last.config
    return read_file(Path(path))


def _load(given: dict[str, str], config: dict[str, Any] | None) -> Settings:
    """Returns the settings of the node. Unless they ask for the network, it has no address and no
    secret. Otherwise it has the secret of the folder, unless they name another one."""
    own = {name: value for name, value in given.items() if value and name != "config"}
    sources = [(f"file {given['config']}", config)] if config else []
    sources.append(("setting", own))
    named = {name for _, values in sources for name, value in values.items() if value}
    has_address = not named.isdisjoint(_ADDRESSING)
    defaults = {"secret_file": files.SECRET}
    if not has_address:
        # The etcd gateway, if enabled, needs a TCP address to connect to the node.
        defaults["listen"] = "127.0.0.1:0"
    settings = combine([("default", defaults), *sources, ("folder", {"data_dir": files.DATA})])
    if not has_address and not settings.etcd:
        settings = without_network(settings)
    elif "secret_file" not in named:
        settings = replace(settings, secret_file=None if settings.insecure else Path(files.SECRET))
    elif own.get("secret_file") == files.SECRET:
        settings = replace(settings, secret_file=Path(files.SECRET))
    # The path is relative, because the folder is the working directory; see launcher.py.
    return replace(settings, data_dir=Path(files.DATA))


def _check(settings: Settings) -> None:
    """Checks the settings before any file is created. Raises the errors of exit_codes.py."""
    if lacks_secret(settings):
        if len(settings.members) > 1 or settings.join:
            expected = (
                "the same file on all machines (create one with `metastore secret create FILE`)"
            )
            raise NodeSettingsInvalid("setting", "secret_file", None, expected)
        settings = replace(settings, secret_file=None)
    elif settings.secret_file == Path(files.SECRET) and not os.access(files.SECRET, os.R_OK):
        raise UnsafeFolder(
            f"has a secret that user {os.geteuid()} cannot read; remove the folder's sticky bit "
            "(`chmod -t`), then open the folder once as the secret's owner"
        )
    check_start(settings)
