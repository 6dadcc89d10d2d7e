"""A node, its gateway and `inspect` work if they can write only to the data directory, as in a
container with a read-only root.
"""

import json
import subprocess
import sys
import urllib.request
from collections.abc import Callable
from pathlib import Path

import pytest

from integration.support.gateways import GatewayCluster

# $1 can be written to; the folders for temporary files and the working directory cannot.
pytestmark = pytest.mark.linux  # mount namespaces

READ_ONLY = """
data=$1; shift
unset TMPDIR TEMP TMP
for folder in /tmp /var/tmp; do
    mount --bind $folder $folder && mount -o remount,bind,ro $folder || exit 1
done
mount --bind "$data" "$data" && mount -o remount,bind,rw "$data" && cd /proc && exec "$@"
"""


@pytest.fixture
def read_only(tmp_path: Path) -> list[str]:
    """Returns the prefix for a command that can write only to tmp_path/data."""
    (tmp_path / "data").mkdir()
    around = ["unshare", "-rm", "sh", "-c", READ_ONLY, "sh", str(tmp_path / "data")]
    found = subprocess.run([*around, "true"], capture_output=True, check=False)
    if found.returncode:
        pytest.skip(f"nothing can be mounted here: {found.stderr.decode()}")
    return around


@pytest.mark.rocksdb
def test_a_node_its_gateway_and_the_verify_command_write_only_to_the_data_directory(
    make_gateways: Callable[..., GatewayCluster], tmp_path: Path, read_only: list[str]
) -> None:
    cluster = make_gateways(1)
    cluster.engine = "rocksdb"
    cluster.around[1], cluster.data_dirs[1] = read_only, tmp_path / "data"
    cluster.start_with_gateways()
    request = urllib.request.Request(f"{cluster.urls[1]}/v3/maintenance/snapshot", b"{}")
    with urllib.request.urlopen(request, timeout=30) as answer:
        assert "blob" in json.loads(answer.readline())["result"]
    cluster.stop()
    command = [sys.executable, "-m", "metastore.cli.main", "inspect", "--verify", tmp_path / "data"]
    done = subprocess.run([*read_only, *command], capture_output=True, check=False)
    assert done.returncode == 0, done.stderr
    assert sorted(path.name for path in (tmp_path / "data" / "rocksdb").iterdir()) == [
        "database",
        "snapshots",
    ]
