"""The command line that starts a node."""

from pathlib import Path

from metastore.node.command_line import node_command
from metastore.node.settings.sources import load


def test_a_node_reads_the_settings_from_which_its_command_was_built() -> None:
    urls = ("http://127.0.0.1:1", "http://127.0.0.1:2")
    given = {"data_dir": Path("/a b"), "quota_bytes": 0, "insecure": True, "metrics": urls}
    settings = load(node_command(given | {"secret_file": None}, program=()), {})
    assert {name: getattr(settings, name) for name in given} == given
    assert settings.secret_file is None
