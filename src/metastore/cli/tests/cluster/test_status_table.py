"""The columns of `metastore status`."""

from datetime import UTC, datetime

from metastore.cli.cluster.status import ClusterView, _table
from metastore.cli.terminal.printing import table_text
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
