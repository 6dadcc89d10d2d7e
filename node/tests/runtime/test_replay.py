"""The replay of the log at a start does not bring back access that was revoked."""

from collections.abc import Callable
from pathlib import Path

import pytest

from metastore.node.access.node_keys import NodeSecurity
from metastore.node.runtime.system_environment import status_refusal_or_none
from metastore.node.tests.access.admitting import WEB, token_add
from metastore.node.tests.driven_node import Runtime, ask, errors, results
from metastore.node.tests.leader_messages import append, normal
from metastore.transport.encryption.secret import SecretFile, create_secret_file
from metastore.transport.protocol import schema
from metastore.transport.protocol.auth_ops import (
    CredentialsGet,
    RoleAdd,
    TokenGet,
    TokenHeader,
    TokenRevoke,
    UserHeader,
)
from metastore.transport.protocol.envelope import ErrorCode, ReadLevel
from metastore.transport.protocol.operations import Operation
from metastore.transport.status_socket import LOADING, UNKNOWN_KEY

THREE = (1, 2, 3)
KEYS_COUNT = 20
READ = schema.range_(b"app/key")


@pytest.fixture
def node(make_runtime: Callable[..., Runtime]) -> Runtime:
    """A restarted follower without a leader. It has replayed the creation of the token WEB, and has
    yet to replay a large delete, a new role, the revocation and a put."""
    requests = [
        *([schema.put(b"old/%d" % number, b"")] for number in range(KEYS_COUNT)),
        [token_add("web", WEB, 0)],
        [schema.delete_range(b"old/", b"old0")],
        [RoleAdd("other")],
        [TokenRevoke("web", 0)],
        [schema.put(b"last", b"")],
    ]
    entries = [normal(index, schema.encode_request(one)) for index, one in enumerate(requests, 2)]
    earlier = make_runtime(THREE)
    earlier.step(append(entries, commit=entries[-1].index))
    earlier.settle()
    earlier.replication.raft_log.close()
    earlier.store.close()

    node = make_runtime(THREE)
    node.effects.applying_s_per_turn = 0.0
    node.effects.slice_keys = 2
    while node.store.user_of_token(WEB) is None:
        node.loop.turn()
    return node


@pytest.fixture(autouse=True)
def one_entry_per_turn(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("metastore.node.runtime.effects.APPLIED_AT_ONCE", 1)


def finish_replay(node: Runtime) -> None:
    while node.loop.has_more:
        node.loop.turn()


@pytest.mark.parametrize("is_deleting", [False, True])
@pytest.mark.parametrize(
    "operations",
    [
        [TokenHeader(WEB), READ],
        [UserHeader("web", 2, 0), READ],
        [TokenGet(WEB)],
        [CredentialsGet("web")],
    ],
)
def test_a_gateway_cannot_check_a_caller_during_the_replay(
    node: Runtime, operations: list[Operation], is_deleting: bool
) -> None:
    if is_deleting:
        node.loop.turn()
    assert node.store.is_applying == is_deleting
    ask(node, 1, schema.encode_request(operations), ReadLevel.LOCAL)
    finish_replay(node)
    assert [error.code for error in errors(node)] == [ErrorCode.UNAVAILABLE]
    ask(node, 2, schema.encode_request(operations), ReadLevel.LOCAL)
    assert results(node) == [2]


def test_a_gateway_waits_exactly_until_the_last_change_of_permissions(node: Runtime) -> None:
    lookup = schema.encode_request([CredentialsGet("web")])
    while node.store.user_of_token(WEB) is not None:
        ask(node, 1, lookup, ReadLevel.LOCAL)
        assert errors(node)
        node.loop.turn()
    assert node.is_replaying
    ask(node, 2, lookup, ReadLevel.LOCAL)
    assert results(node) == [2]


def test_a_local_read_without_a_user_does_not_wait_for_the_replay(node: Runtime) -> None:
    ask(node, 1, schema.encode_request([READ]), ReadLevel.LOCAL)
    assert results(node) == [1]


def test_only_the_secret_gets_the_status_during_the_replay(node: Runtime, tmp_path: Path) -> None:
    secret = create_secret_file(tmp_path / "secret")
    security = NodeSecurity(SecretFile(tmp_path / "secret"), tmp_path)

    def refusal_for(key: str) -> object:
        return status_refusal_or_none(security, node.status_board, node.store.user_of_token, key)

    assert refusal_for(secret.client.keys.public) is None
    assert refusal_for(WEB) == LOADING
    finish_replay(node)
    assert refusal_for(WEB) == UNKNOWN_KEY
