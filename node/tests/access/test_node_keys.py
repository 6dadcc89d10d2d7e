"""The secret of one node: which key may use which socket, and changes of the file."""

from pathlib import Path
from unittest.mock import Mock

import pytest

from metastore.node.access.node_keys import NOT_A_NODE, ROTATED_FILE, NodeSecurity
from metastore.node.tests.captured_logs import capture_logs
from metastore.transport.encryption.curve_keys import (
    CLIENT_DOMAIN,
    PEER_DOMAIN,
    SNAPSHOT_DOMAIN,
    STATUS_DOMAIN,
    new_keys,
)
from metastore.transport.encryption.secret import (
    SecretFile,
    begin_rotation,
    create_secret_file,
    finish_rotation,
)

DOMAINS = (PEER_DOMAIN, CLIENT_DOMAIN, STATUS_DOMAIN, SNAPSHOT_DOMAIN)


@pytest.fixture
def security(tmp_path: Path) -> NodeSecurity:
    create_secret_file(tmp_path / "secret")
    return NodeSecurity(SecretFile(tmp_path / "secret"), tmp_path)


def test_only_the_secret_opens_the_sockets_between_nodes(security: NodeSecurity) -> None:
    own, other = security.secrets[0].client.keys.public, new_keys().public
    assert [security.why_not(domain, own) for domain in DOMAINS] == [""] * 4
    assert [security.why_not(at, other) for at in DOMAINS] == [NOT_A_NODE, "", "", NOT_A_NODE]
    assert (security.is_node(own), security.is_node(other)) == (True, False)


def test_an_outdated_file_does_not_bring_back_the_old_secret(security: NodeSecurity) -> None:
    path, old = security.file.path, security.secrets[0].client.keys.public
    begin_rotation(path)
    unfinished = path.read_bytes()
    security.reload()
    assert security.is_node(old)
    finish_rotation(path)
    security.reload()
    path.write_bytes(unfinished)
    security.reload()
    assert not security.is_node(old)
    assert len(security.curves()) == 1


def test_a_restart_with_an_outdated_file_does_not_bring_back_the_old_secret(
    security: NodeSecurity, tmp_path: Path
) -> None:
    path, old = security.file.path, security.secrets[0].client.keys.public
    begin_rotation(path)
    security.reload()
    assert NodeSecurity(SecretFile(path), tmp_path).is_node(old)
    security.sockets = Mock(has_peer_with=lambda secret: True)
    security.on_tick()
    restarted = NodeSecurity(SecretFile(path), tmp_path)
    restarted.reload()
    assert not restarted.is_node(old)
    finish_rotation(path)
    begin_rotation(path)
    assert len(NodeSecurity(SecretFile(path), tmp_path).secrets) == 2


def test_the_log_says_how_to_undo_a_finished_rotation(
    security: NodeSecurity, tmp_path: Path
) -> None:
    path, old = security.file.path, security.secrets[0].client.keys.public
    begin_rotation(path)
    security.reload()
    security.sockets = Mock(has_peer_with=lambda secret: True)
    security.on_tick()
    with capture_logs() as lines:
        security.reload()
        assert not lines, "in every rotation, a peer can finish before the last file arrives"
        restarted = NodeSecurity(SecretFile(path), tmp_path)
        restarted.reload()
        restarted.reload()
    (line,) = lines
    assert f"delete {tmp_path / ROTATED_FILE} " in line["advice"]
    (tmp_path / ROTATED_FILE).unlink()
    assert NodeSecurity(SecretFile(path), tmp_path).is_node(old)


def test_an_invalid_file_changes_nothing_and_is_logged_once(security: NodeSecurity) -> None:
    secrets, content = security.secrets, security.file.path.read_bytes()
    security.file.path.write_text("nonsense")
    with capture_logs() as lines:
        security.reload()
        security.reload()
    assert (security.secrets, len(lines)) == (secrets, 1)
    assert security.problem.endswith("the previous secret remains in use")
    security.file.path.write_bytes(content)
    security.reload()
    assert not security.problem
