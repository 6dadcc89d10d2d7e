"""`metastore member` and `metastore transfer` with scripted nodes: their output and their next
steps.
"""

import json
import shlex
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from click.testing import Result

from metastore.cli.cluster import member as member_module
from metastore.transport.encryption.secret import create_secret_file
from metastore.transport.protocol.failures import Reason
from metastore.transport.protocol.member_ops import (
    Announcement,
    ChangeMembers,
    MemberInfo,
    MemberUpdate,
    MoveLeader,
    Promote,
    Remove,
)

type Run = Callable[..., Result]


def info(node_id: int, role: str = "voter", state: str = "member") -> MemberInfo:
    peer, client, status, snapshot = (f"tcp://h{node_id}:{port}" for port in (1, 2, 3, 4))
    directory_id = 500 + node_id
    return MemberInfo(
        node_id, role, state, peer, client, status, snapshot, directory_id, 0, "", "", ""
    )


def changes_of(cluster: Any) -> list[Any]:
    return [
        (operation.changes, operation.is_forced)
        for operation in cluster.applied
        if type(operation) is ChangeMembers
    ]


def test_member_list_shows_every_member_and_the_next_steps(cluster: Any, run: Run) -> None:
    cluster.infos = [info(1), info(2), info(3, state="joining"), info(5, "learner")]
    cluster.infos += [info(4, "learner", "awaited"), info(6, state="leaving")]
    cluster.infos += [info(7, state="awaited")]
    shown = run("member", "list")
    rows = [line.split() for line in shown.stdout.splitlines()]
    assert rows[0][:5] == ["node", "role", "state", "leads", "priority"]
    assert rows[1] == ["1", "voter", "member", "leader", "0", "h1:1", "-"]
    assert [row[:4] for row in rows[2:]] == [
        ["2", "voter", "member", "-"],
        ["3", "voter", "joining", "-"],
        ["4", "learner", "awaited", "-"],
        ["5", "learner", "member", "-"],
        ["6", "voter", "leaving", "-"],
        ["7", "voter", "awaited", "-"],
    ]
    notes = shown.stderr.splitlines()
    assert [note.split(";")[0] for note in notes] == [
        "metastore: node 3 is catching up, and will then become a voter",
        "metastore: node 4 has not joined yet",
        "metastore: node 6 remains a voter until the current membership change is complete",
        "metastore: node 7 has not joined yet",
    ]
    # The addresses to join do not include absent nodes.
    assert "--join h1:1,h2:1,h3:1,h5:1,h6:1 --role learner" in notes[1]


def test_the_suggested_start_command_includes_key_options_if_the_cluster_uses_keys(
    make_cluster: Any, run: Run, tmp_path: Path
) -> None:
    keys = create_secret_file(tmp_path / "secret").server
    keyed = make_cluster(1, node_keys=[keys])
    keyed.infos = [info(1), info(4, state="awaited")]
    options = ["--endpoints", keyed[1].address, "--secret-file", str(tmp_path / "secret")]
    shown = run(*options, "member", "list")
    assert shown.stderr.strip().endswith("--secret-file SECRET_FILE")


def test_member_list_as_json_contains_every_field(cluster: Any, run: Run) -> None:
    named = info(1)._replace(name="one", client_urls="http://h1:2379,https://h1:2380")
    cluster.infos = [named, info(2)]
    reported = json.loads(run("member", "list", "-o", "json").stdout)
    urls = ["http://h1:2379", "https://h1:2380"]
    assert reported == [
        named._asdict()
        | {"client_urls": urls, "peer_urls": [], "is_leader": True, "address": "h1:1"},
        info(2)._asdict()
        | {"client_urls": [], "peer_urls": [], "is_leader": False, "address": "h2:1"},
    ]


def test_member_names_are_printed_without_interpreting_markup(cluster: Any, run: Run) -> None:
    cluster.infos = [info(1)._replace(name="[b]one[/b]")]
    assert run("member", "list").stdout.splitlines()[1].split()[-1] == "[b]one[/b]"
    updated = run("member", "update", "1", "--priority", "1")
    assert updated.stdout.startswith("node 1 ([b]one[/b]): priority 0")


def test_member_list_with_a_local_read_works_without_a_leader(make_cluster: Any, run: Run) -> None:
    cluster = make_cluster(1, leader_id=0)
    endpoints = ("--endpoints", cluster[1].address, "--timeout", "0.3")
    assert run(*endpoints, "member", "list").exit_code == 3
    shown = run(*endpoints, "member", "list", "--level", "local")
    assert shown.exit_code == 0
    assert shown.stderr == "metastore: the queried node has no leader; see `metastore status`\n"


def test_member_add_prints_the_command_that_starts_the_node(cluster: Any, run: Run) -> None:
    cluster.infos = [info(1), info(4, "learner", "awaited")]
    added = run("member", "add", "4", "h4:1", "--role", "learner", "--priority", "2")
    assert added.exit_code == 0, added.output
    first, line = added.stdout.splitlines()
    assert first == "node 4 was added as a learner; start it with a new data_dir:"
    assert shlex.split(line) == [
        *("metastore", "serve", "--node-id", "4", "--cluster-id", "77", "--data-dir", "DATA_DIR"),
        *("--join", "h1:1", "--role", "learner", "--address", "h4:1"),
    ]
    places = info(4)[3:7]
    assert changes_of(cluster) == [((Announcement(4, "learner", *places, 2, ""),), False)]
    cluster.infos = [info(1), info(4)]
    again = run("member", "add", "4", "h4:1")
    assert again.stdout == "node 4 is already a voter\n"


def test_member_promote_prints_the_voters(cluster: Any, run: Run) -> None:
    cluster.infos = [info(1), info(2), info(3, "learner"), info(4, state="awaited")]
    assert run("member", "promote", "2").stdout == "node 2 is now a voter; voters now: 1, 2\n"
    assert run("member", "promote", "2", "--force").exit_code == 0
    assert changes_of(cluster) == [((Promote(2),), False), ((Promote(2),), True)]


def test_member_remove_removes_several_nodes_without_a_confirmation(cluster: Any, run: Run) -> None:
    done = run("member", "remove", "4", "5", "4", "--force", input=b"")
    assert done.exit_code == 0
    assert done.stdout.startswith("removed: 4, 5; voters now: 1\na removed node exits")
    assert changes_of(cluster) == [((Remove(4), Remove(5)), True)]


def test_member_update_prints_the_new_settings(cluster: Any, run: Run) -> None:
    cluster.infos = [info(1)]
    done = run("member", "update", "1", "--priority", "0")
    assert done.stdout.startswith("node 1: priority 0, address h1:1")
    assert done.stderr == ""
    moved = run("member", "update", "1", "--address", "h9:1")
    assert "start node 1 with this address from now on" in moved.stderr
    assert changes_of(cluster) == [
        ((MemberUpdate(1, "", "", "", "", 0, ""),), False),
        ((MemberUpdate(1, *info(9)[3:7], None, ""),), False),
    ]


def test_transfer_prints_the_new_leader(make_cluster: Any, run: Run) -> None:
    cluster = make_cluster(3, leader_id=1)
    endpoints = ("--endpoints", cluster[1].address)
    assert run(*endpoints, "transfer", "3").stdout == "node 3 is the leader\n"
    assert run(*endpoints, "transfer").stdout == "node 1 is the leader\n"
    assert [op for op in cluster.applied if type(op) is MoveLeader] == [
        MoveLeader(3),
        MoveLeader(0),
    ]


def test_a_refused_member_command_exits_with_1_and_prints_the_reason(
    cluster: Any, run: Run
) -> None:
    cluster.answers[ChangeMembers] = Reason.NOT_POSSIBLE.detailed("metastore: start 2 first")
    refused = run("member", "remove", "1")
    assert (refused.exit_code, refused.stderr) == (1, "metastore: start 2 first\n")


def test_member_update_reports_that_the_node_is_no_longer_a_member(cluster: Any, run: Run) -> None:
    gone = run("member", "update", "7", "--priority", "1")
    assert gone.exit_code == 1
    assert "node 7 was removed" in gone.stderr


@pytest.mark.parametrize(
    "arguments",
    [
        ("add", "4"),
        ("add", "0", "h4:1"),
        ("add", "4", "h4:1", "--role", "king"),
        ("add", "4", "h4:1", "--priority", "1001"),
        ("remove",),
        ("remove", "x"),
        ("update", "3"),
        ("list", "--level", "fresh"),
    ],
)
def test_wrong_usage_of_member_commands_exits_with_2(
    run: Run, cluster: Any, arguments: tuple[str, ...]
) -> None:
    assert run("member", *arguments).exit_code == 2
    assert cluster.leader.requests == []


def test_member_changes_use_the_timeout_option_or_their_own_default(
    cluster: Any, run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    limits: list[float | None] = []
    given = member_module.given_timeout

    def noted(ctx: Any) -> float | None:
        limits.append(given(ctx))
        return limits[-1]

    monkeypatch.setattr(member_module, "given_timeout", noted)
    run("member", "remove", "5")
    run("--timeout", "5", "transfer", "1")
    assert limits == [None, 5.0]
    cluster.leader.default_act = "ignore"
    unknown = run("--timeout", "0.2", "member", "remove", "5")
    assert unknown.exit_code == 4
    assert "check the member list" in unknown.stderr
