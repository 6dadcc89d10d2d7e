"""The columns of `metastore status`."""

import sys
from datetime import UTC, datetime

import pytest

from metastore.cli.cluster.status import ClusterView, _print, _show_live, _table
from metastore.cli.terminal.printing import TABLE, table_text
from metastore.health.verdict import Verdict
from metastore.transport.tests.protocol.statuses import RAFT_FIELDS


def last_column(*engines: str) -> list[str]:
    replies = {
        n: RAFT_FIELDS | {"node_id": n, "engine": engine} for n, engine in enumerate(engines, 1)
    }
    view = ClusterView(datetime.now(UTC), dict.fromkeys(replies, "a"), replies, Verdict.of([]))
    return [line.split()[-1] for line in table_text(_table(view)).splitlines()]


def test_the_table_shows_the_engines_while_they_differ() -> None:
    assert last_column("rocksdb", "memory") == ["engine", "rocksdb", "memory"]
    assert last_column("memory", "memory") == ["address", "a", "a"]


def test_a_narrow_terminal_cuts_no_number(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("COLUMNS", "40")
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    node_id = 1 << 62
    replies = {node_id: RAFT_FIELDS | {"node_id": node_id, "leader_id": node_id}}
    view = ClusterView(datetime.now(UTC), {node_id: "a" * 30}, replies, Verdict.of([]))
    _print(view, TABLE)
    assert str(node_id) in capsys.readouterr().out
    _show_live([view])
    assert str(node_id) in capsys.readouterr().out
