"""Followers report what the leader cannot see: old entries to apply, and watches of clients."""

from collections.abc import Callable

import pytest

from metastore.node.membership.follower_reports import (
    BACKLOG,
    BACKLOG_ENTRIES,
    WATCHES,
    FollowerReports,
)
from metastore.node.tests.driven_node import Runtime
from metastore.node.tests.leader_messages import append, normal, put

type MakeRuntime = Callable[..., Runtime]
TIMEOUT_TICKS = 10


def reports_of(
    node: Runtime, sent: list[tuple[int, bytes]], *, has_watches: bool = False
) -> FollowerReports:
    return FollowerReports(
        node.core,
        node.store,
        lambda: has_watches,
        lambda *message: sent.append(message),
        TIMEOUT_TICKS,
    )


def test_a_follower_reports_its_backlog_until_the_entries_are_applied(
    make_runtime: MakeRuntime,
) -> None:
    node = make_runtime((1, 2, 3))
    sent = list[tuple[int, bytes]]()
    reports = reports_of(node, sent)
    reports.on_tick()
    last = BACKLOG_ENTRIES + 2
    node.core.step(append([normal(i, put(b"k")) for i in range(2, last + 1)], commit=last))
    reports.on_tick()
    assert sent == [(2, BACKLOG)]
    node.settle()
    reports.on_tick()
    assert (node.store.last_applied, sent) == (last, [(2, BACKLOG)])


def test_a_follower_with_watches_reports_them_to_the_leader_it_has(
    make_runtime: MakeRuntime,
) -> None:
    node = make_runtime((1, 2, 3))
    sent = list[tuple[int, bytes]]()
    reports = reports_of(node, sent, has_watches=True)
    reports.on_tick()
    assert sent == []
    node.core.step(append([normal(2, put(b"k"))], commit=2))
    reports.on_tick()
    assert sent == [(2, WATCHES)]


def test_the_leader_sends_the_commit_index_at_once_to_nodes_with_watches_and_quarantined_ones(
    make_runtime: MakeRuntime, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = make_runtime((1, 2, 3))
    reports = reports_of(node, [])
    assert node.core.raft.commit_listeners == frozenset()
    monkeypatch.setattr(type(node.store), "quarantined", [(2, 77)])
    reports.on_report(3, WATCHES)
    assert node.core.raft.commit_listeners == {2, 3}


@pytest.mark.parametrize("kind", [BACKLOG, WATCHES])
def test_a_report_is_valid_for_one_election_timeout(make_runtime: MakeRuntime, kind: bytes) -> None:
    node = make_runtime((1, 2, 3))
    reports = reports_of(node, [])
    reports.on_report(3, kind)
    for _ in range(TIMEOUT_TICKS - 1):
        reports.on_tick()
    assert reports._recent(kind) == {3}
    reports.on_tick()
    assert reports._recent(kind) == frozenset()
