"""A node finds itself in `members`, and chooses its address and where it listens.

Most tests load the settings on a machine of their own: in namespaces with a host name, a file
/etc/hosts, and the addresses 10.0.0.2 and 192.168.0.2.
"""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from metastore.node.settings.schema import NodeSettingsInvalid
from metastore.node.settings.sources import load

pytestmark = pytest.mark.extended  # starts processes

LOCAL = ["--data-dir=data", "--members=127.0.0.1:7021,127.0.0.1:7011/learner,9=127.0.0.1:7001"]
NETWORK = """set -e
mount --bind "$1" /etc/hosts
ip link set lo up
ip link add one type veth peer name two
ip address add 10.0.0.2/24 dev one
ip address add 192.168.0.2/24 dev two
ip link set one up
ip link set two up
shift
exec "$@"
"""
PROGRAM = """
import socket, sys
from metastore.node.exit_codes import describe
from metastore.node.settings.sources import NodeSettingsInvalid, load

socket.sethostname(sys.argv[1])
try:
    settings = load(["--data-dir=data", "--insecure", *sys.argv[2:]], {})
    print(settings.node_id, settings.address, settings.listen)
except NodeSettingsInvalid as error:
    print(describe(error)[0].name, error)
"""


def placed_on(folder: Path, host_name: str, hosts: str, flags: str) -> str:
    """Returns the id, the address and the listening address of the node, or the error."""
    (folder / "hosts").write_text(hosts.replace(";", "\n") + "\n")
    command = ["unshare", "-m", "-n", "-u", "sh", "-c", NETWORK, "-", str(folder / "hosts")]
    if not shutil.which("unshare") or subprocess.run([*command, "true"]).returncode:
        pytest.skip("namespaces need root, `unshare` and `ip`")
    command += [sys.executable, "-c", PROGRAM, host_name, *flags.split()]
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout.strip()


@pytest.mark.parametrize(
    ("host_name", "hosts", "members", "expected"),
    [
        pytest.param("x", "", "10.0.0.1,10.0.0.2", "2 10.0.0.2:7001 10.0.0.2:7001", id="IP"),
        pytest.param("x", "10.0.0.1 a;10.0.0.2 b", "a,b:81,c", "2 b:81 b:81", id="DNS"),
        pytest.param("b", "10.0.0.1 a;127.0.1.1 b", "a,b,c", "2 b:7001 *:7001", id="Debian"),
        pytest.param("db-1", "", "db-10.db,db-1.db", "2 db-1.db:7001 *:7001", id="new pod"),
        pytest.param("b", "10.0.0.9 b.db", "a.db,b.db", "2 b.db:7001 *:7001", id="moved pod"),
        pytest.param("B.example", "", "a,b", "2 b:7001 *:7001", id="longer host name"),
        pytest.param(
            "db", "10.0.0.1 db.a;10.0.0.2 db.b", "db.a,db.b", "2 db.b:7001 db.b:7001", id="sites"
        ),
    ],
)
def test_a_node_finds_itself_in_the_members_and_listens_where_the_others_reach_it(
    tmp_path: Path, host_name: str, hosts: str, members: str, expected: str
) -> None:
    assert placed_on(tmp_path, host_name, hosts, f"--members={members}") == expected


@pytest.mark.parametrize(
    ("host_name", "hosts", "reason"),
    [
        ("x", "10.0.0.1 a;10.0.0.3 b", "no member has the name or an address of this machine"),
        ("a", "10.0.0.1 a;10.0.0.2 b", "a:7001,b:7001 all match this machine"),
    ],
)
def test_a_node_does_not_guess_which_member_it_is(
    tmp_path: Path, host_name: str, hosts: str, reason: str
) -> None:
    error = placed_on(tmp_path, host_name, hosts, "--members=a,b,c")
    assert error.endswith(f"{reason}; specify it with --address or METASTORE_ADDRESS")


@pytest.mark.parametrize(
    ("flags", "expected"),
    [
        ("--join=gone,a:81", "4 192.168.0.2:7001 192.168.0.2:7001"),
        ("--join=d,10.0.0.1 --listen=*:81", "4 10.0.0.2:81 *:81"),
    ],
)
def test_a_joining_node_takes_its_address_on_the_route_to_the_cluster(
    tmp_path: Path, flags: str, expected: str
) -> None:
    assert expected in placed_on(tmp_path, "d", "192.168.0.1 a;127.0.1.1 d", f"--node-id=4 {flags}")


@pytest.mark.parametrize(
    ("flags", "expected"),
    [
        ("--join=gone,172.16.0.1", "NETWORK flag: join = 'gone,172.16.0.1': expected a node that"),
        ("--members=gone,172.16.0.1", "NETWORK flag: members"),
        ("--members=10.0.0.2,192.168.0.2", "CONFIGURATION flag: members"),
    ],
)
def test_a_node_that_starts_before_its_network_exits_with_a_code_that_allows_a_restart(
    tmp_path: Path, flags: str, expected: str
) -> None:
    assert placed_on(tmp_path, "d", "", flags).startswith(expected)


def test_on_a_machine_with_several_members_the_address_or_the_id_selects_one() -> None:
    with pytest.raises(
        NodeSettingsInvalid, match="all match this machine; specify it with --address"
    ):
        load(LOCAL, {})
    by_address = load([*LOCAL, "--address=tcp://127.0.0.1:7011"], {})
    assert (by_address.node_id, by_address.role) == (2, "learner")
    assert load([*LOCAL, "--node-id=9"], {}).listen == "127.0.0.1:7001"


@pytest.mark.parametrize(
    ("flags", "expected"),
    [
        ([*LOCAL, "--address=127.0.0.1:9"], "address = .*expected one of the members"),
        ([*LOCAL, "--address=127.0.0.1", "--node-id=1"], "expected 9, the id of 127.0.0.1:7001"),
    ],
)
def test_an_address_or_id_that_does_not_fit_is_refused(flags: list[str], expected: str) -> None:
    with pytest.raises(NodeSettingsInvalid, match=expected):
        load(flags, {})
