"""Administration leaves one log line with its user, and without any secret."""

import io
import json
import logging
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any, get_args

import pytest

from metastore.base import log_lines
from metastore.node import logs
from metastore.node.access import audit
from metastore.node.tests.captured_logs import capture_logs
from metastore.node.tests.driven_node import Runtime, ask, get
from metastore.transport.protocol import administration, schema
from metastore.transport.protocol.auth_ops import (
    AuthChange,
    AuthDisable,
    AuthEnable,
    AuthOperation,
    TokenAdd,
    TokenHeader,
    TokenRevoke,
    UserAdd,
    UserDelete,
    UserGrant,
    UserHeader,
)
from metastore.transport.protocol.envelope import ReadLevel
from metastore.transport.protocol.operations import Operation

KEY = "k" * 40


@pytest.fixture
def lines() -> Iterator[list[dict[str, Any]]]:
    with capture_logs() as captured:
        yield captured


def do(node: Runtime, *operations: Operation) -> None:
    ask(node, 1, schema.encode_request(operations))
    node.settle()


def acts(lines: list[dict[str, Any]], *names: str) -> list[tuple[Any, ...]]:
    found = [line for line in lines if line["event"] == administration.EVENT]
    return [tuple(line.get(name) for name in names) for line in found]


def test_each_change_that_succeeds_leaves_one_line_with_its_user(
    alone: Runtime, lines: list[dict[str, Any]]
) -> None:
    do(alone, UserAdd("root", b"hidden hash"), UserDelete("missing"), UserGrant("root", "root"))
    do(alone, TokenAdd("root", KEY, (), ()), AuthEnable(b"hidden secret".ljust(32)))
    do(alone, UserHeader("stranger", 99, 0), AuthDisable())
    do(alone, UserHeader("root", 99, 0), AuthDisable())
    do(alone, TokenHeader(KEY), TokenRevoke("root", 0))
    assert acts(lines, "action", "user", "who", "via", "token_ids") == [
        ("user add", "root", audit.ANYBODY, "plaintext", None),
        ("user grant-role", "root", audit.ANYBODY, "plaintext", None),
        ("token create", "root", audit.ANYBODY, "plaintext", [4]),
        ("auth enable", None, audit.ANYBODY, "plaintext", None),
        ("auth disable", None, audit.ANYBODY, "plaintext", None),
        ("token revoke", "root", audit.ANYBODY, "plaintext", [4]),
    ]
    assert acts(lines, "claimed")[3:] == [(None,), ("root",), ("root",)]
    assert "hidden" not in str(lines)
    assert KEY not in str(lines)


def test_the_line_of_a_new_token_shows_what_it_allows(
    alone: Runtime, lines: list[dict[str, Any]]
) -> None:
    do(alone, TokenAdd("web", KEY, ((2, b"a/", b"a0"),), ()), TokenAdd("web", "l" * 40, (), ()))
    do(alone, UserGrant("web", "root"), TokenAdd("web", "m" * 40, (), ()))
    first, kept, _, root = acts(lines, "grants")
    assert (first, kept, root) == ((["readwrite a/"],), first, (["everything"],))


def test_every_change_of_users_and_roles_is_administration() -> None:
    changes = {kind for kind in get_args(AuthOperation) if issubclass(kind, AuthChange)}
    assert changes <= administration.KINDS


def test_another_request_with_the_same_id_does_not_hide_a_change(
    leader: Runtime, lines: list[dict[str, Any]]
) -> None:
    do(leader, UserAdd("ann", b""))
    ask(leader, 1, get(), ReadLevel.LOCAL)
    assert acts(lines) == []
    leader.acknowledge()
    assert acts(lines, "action", "outcome") == [("user add", "done")]


def test_a_change_that_another_leader_can_commit_is_logged_too(
    leader: Runtime, lines: list[dict[str, Any]]
) -> None:
    do(leader, UserAdd("ann", b""))
    leader.requests.give_up("the leader has changed")
    assert acts(lines, "action", "outcome") == [("user add", "unknown")]


@pytest.mark.parametrize("log_format", log_lines.FORMATS)
def test_no_level_hides_a_line_and_no_name_forges_one_or_pushes_fields_out_of_it(
    alone: Runtime, log_format: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    logger, stream = logging.getLogger("metastore"), io.StringIO()
    monkeypatch.setattr(logger, "handlers", [])
    level = logger.level
    log_lines.configure("error", log_format, stream)
    name = '"\n\r\x1b\u2028 who=root'.ljust(1000, "\U000e0001")
    grants = tuple((2, b"%d" % number + b"\1" * 1000, b"") for number in range(50))
    try:
        do(alone, UserHeader(name, 99, 0), TokenAdd(name, KEY, grants, ()))
    finally:
        logger.setLevel(level)
    (line,) = [one for one in stream.getvalue().splitlines() if "token create" in one]
    assert line.isprintable()
    assert len(line.encode()) < log_lines.LINE_BYTES_MAX
    assert log_format != "json" or json.loads(line)["claimed"].startswith(name[:20])
    assert stream.getvalue().count("who=root") == line.count("who=root")


def test_the_note_of_a_command_is_logged_at_one_start(
    tmp_path: Path, lines: list[dict[str, Any]]
) -> None:
    audit.leave_note(tmp_path, "restore", backup="monday")
    for _ in range(2):
        audit.log_notes(tmp_path, logs.get_logger())
    who = audit.user_name(os.getuid())
    assert acts(lines, "action", "backup", "who") == [("restore", "monday", who)]
