"""`metastore secret`, and the options and variables by which every command gets its keys."""

import json
from collections.abc import Callable
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from metastore.cli.main import cli
from metastore.client.connections.client_keys import OTHER_KEY
from metastore.client.tests.fake_cluster import FakeCluster
from metastore.transport.encryption.curve_keys import new_keys
from metastore.transport.encryption.secret import create_secret_file, read_secret_file
from metastore.transport.encryption.tokens import Token, format_url

OURS = new_keys()

type Run = Callable[..., Result]


@pytest.fixture
def cluster(make_cluster: Callable[..., FakeCluster], tmp_path: Path) -> FakeCluster:
    """One node with the secret in the file `secret`."""
    return make_cluster(node_keys=[create_secret_file(tmp_path / "secret").server])


@pytest.fixture
def url(cluster: FakeCluster) -> str:
    token = Token(OURS, (cluster.node_keys[0].public,))
    return format_url(token, [cluster.leader.address])


@pytest.fixture
def run(cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Run:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("METASTORE_ENDPOINTS", cluster.leader.address)
    return lambda *arguments, **env: CliRunner().invoke(cli, arguments, env=env)


def test_secret_create_makes_its_folder_and_prints_no_secret(run: Run) -> None:
    made = run("secret", "create", "etc/secret")
    assert made.exit_code == 0
    assert read_secret_file("etc/secret")[0].value.hex() not in made.output
    assert Path("etc").stat().st_mode & 0o777 == 0o755


@pytest.mark.parametrize(
    ("word", "advice"), [("create", "already exists"), ("finish", "no rotation is in progress")]
)
def test_a_refused_secret_command_changes_nothing(run: Run, word: str, advice: str) -> None:
    before = Path("secret").read_bytes()
    refused = run("secret", word, "secret")
    assert (refused.exit_code, advice in refused.stderr) == (1, True)
    assert Path("secret").read_bytes() == before


def test_commands_take_the_secret_from_the_option_the_variable_or_the_cluster_file(
    run: Run, cluster: FakeCluster
) -> None:
    assert run("--secret-file", "secret", "put", "a", "1").exit_code == 0
    assert "leader" in run("status", METASTORE_SECRET_FILE="secret").stdout
    node = cluster.leader
    address = {"node_id": 1, "address": node.address, "status": node.status_address}
    Path("cluster.json").write_text(json.dumps({"nodes": [address], "secret_file": "secret"}))
    assert run("--cluster", ".", "get", "a", METASTORE_URL="of another cluster").stdout == "1\n"
    create_secret_file("other")
    refused = run("--cluster", ".", "--secret-file", "other", "status")
    assert (refused.exit_code, f"no node is reachable; {OTHER_KEY}" in refused.stdout) == (3, True)


def test_the_token_of_the_url_counts_unless_options_name_the_nodes_and_the_secret(
    run: Run, cluster: FakeCluster, url: str
) -> None:
    others = {"METASTORE_ENDPOINTS": "tcp://127.0.0.1:1", "METASTORE_SECRET_FILE": "secret"}
    assert "leader" in run("status", METASTORE_URL=url, **others).stdout
    assert "leader" in run("--secret-file", "secret", "status", METASTORE_URL=url).stdout
    assert set(cluster.asked_keys) == {OURS.public}
    options = ("--endpoints", cluster.leader.address, "--secret-file", "secret")
    assert run(*options, "put", "a", "1", METASTORE_URL=url).exit_code == 0
    assert cluster.asked_keys[-1] == read_secret_file("secret")[0].client.keys.public


def test_a_url_in_the_wrong_place_or_a_damaged_one_is_refused_and_not_quoted(
    run: Run, url: str
) -> None:
    for refused, advice in (
        (run("--endpoints", url, "get", "a"), "URL in METASTORE_URL"),
        (run("get", "a", METASTORE_URL=url.replace("@", "x@")), "incomplete or damaged"),
    ):
        assert (refused.exit_code, advice in refused.stderr) == (2, True)
        assert url[20:40] not in refused.output


@pytest.mark.parametrize("command", [("get", "a"), ("status",), ("backup", "--local", "file")])
def test_a_secret_file_that_others_can_read_is_refused(run: Run, command: tuple[str, ...]) -> None:
    Path("secret").chmod(0o644)
    refused = run("--secret-file", "secret", *command)
    assert (refused.exit_code, "chmod 600 secret" in refused.stderr) == (2, True)


def test_a_token_cannot_be_created_without_the_secret(run: Run) -> None:
    refused = run("token", "create", "web", "--read", "config/")
    assert (refused.exit_code, refused.stdout) == (2, "")
    assert "--secret-file" in refused.stderr
