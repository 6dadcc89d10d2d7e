"""How `metastore status` matches the replies with the members."""

import json
from pathlib import Path
from typing import Any

from click.testing import CliRunner

from metastore.cli.main import cli


def status(*options: str) -> str:
    return CliRunner().invoke(cli, [*options, "status"]).output


def test_a_member_is_unreachable_if_another_node_has_its_address(make_cluster: Any) -> None:
    cluster = make_cluster(2)
    cluster[2].status_address = cluster[1].status_address
    output = status("--endpoints", cluster[1].address)
    assert "node 2 is unreachable: node 1 replied instead" in output


def test_a_cluster_file_with_outdated_ids_still_leads_to_the_members(
    cluster: Any, tmp_path: Path
) -> None:
    replaced = {"node_id": 7, "address": cluster[1].address, "status": cluster[1].status_address}
    (tmp_path / "cluster.json").write_text(json.dumps({"nodes": [replaced]}))
    assert "healthy: node 1" in status("--cluster", str(tmp_path))
