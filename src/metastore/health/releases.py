"""Determines whether this release could take over from a node of a newer release.

Nobody records whether a new operation or format has been used, and the cluster version can drop
again (docs/internals/extending.md#the-cluster-version). The answer therefore depends only on what
the newer node is able to write, and it is either "can" or "may not be able to".
"""

from collections.abc import Mapping
from typing import Any

from packaging.version import InvalidVersion, Version

from metastore import __version__
from metastore.health.findings import NOTE, WARNING, Finding
from metastore.transport.protocol import versions

# The versions of the formats that a node of this release writes. A test compares them with the
# constants next to the encoders. Programs do not load those modules, and importing them on demand
# could load a release that was installed after the program started.
FORMATS = {
    "identity": 2,
    "log": 1,
    "snapshot": 3,
    "member list": 2,
    "peer protocol": 4,
    "folder": 1,
}
RULE = "newer_node"


def own_release() -> dict[str, Any]:
    """Returns the fields that describe this release, in a node's status and in its replies on the
    socket of a folder."""
    return {
        "version": __version__,
        "cluster_version_max": versions.CLUSTER_VERSION_MAX,
        "formats": FORMATS,
    }


def judge_release(node: str, release: Mapping[str, Any]) -> Finding | None:
    """Returns a warning if this release may be unable to restart a newer node, a note if it is
    able to, and None if the node is not newer.

    `node` names the node in the text, and `release` contains the fields of its `own_release`."""
    version = release.get("version", "")
    if version_key(version) <= version_key(__version__):
        return None
    text = f"{node} runs the newer version {version}, and this version ({__version__})"
    if not (differences := _differences(release)):
        advice = "the formats and operations are the same, but do not use any new settings"
        return Finding(NOTE, f"{text} can still restart this store", advice, rule=RULE)
    text += f" may not be able to restart this store, because the node {differences}"
    advice = "upgrade this installation, or roll back as in docs/operations/runbooks/upgrade.md"
    return Finding(WARNING, text, advice, rule=RULE)


def _differences(release: Mapping[str, Any]) -> str:
    formats, version_max = release.get("formats"), release.get("cluster_version_max")
    if not (isinstance(formats, dict) and isinstance(version_max, int)):
        return "does not report its formats"
    found = []
    if version_max > versions.CLUSTER_VERSION_MAX:
        found.append(f"supports new operations (cluster version {version_max})")
    if names := [name for name in FORMATS | formats if formats.get(name) != FORMATS.get(name)]:
        found.append(f"uses other formats ({', '.join(names)})")
    return " and ".join(found)


def version_key(version: str) -> Version:
    """Returns a key that sorts versions as pip does. An empty or invalid version comes first."""
    try:
        return Version(version)
    except InvalidVersion:
        return Version("0.dev0")
