"""When a relay or `flush` sweeps again, and when it reports a refusal."""

import pytest

from integration.frameworks.outbox.relays import commit, only, outbox, poll
from metastore import InvalidRequest
from metastore.client.process.coroutine_runner import run
from metastore.integrations.sqlalchemy import pacing
from metastore.integrations.sqlalchemy.pacing import WAIT_S_MAX, WAIT_S_MIN, Pace
from metastore.integrations.sqlalchemy.sweep import Sweeper


@only("sqlite")
def test_only_a_relay_raises_a_refusal_before_the_end_of_a_backlog(
    metastore_store, engine, monkeypatch
):
    monkeypatch.setattr(pacing, "REFUSAL_S", 0)
    commit(engine, "edited")
    with engine.begin() as connection:
        connection.execute(outbox.table.update().values(options=""))
    commit(engine, *["news"] * 300, queue="news")
    with pytest.raises(InvalidRequest, match="row 1"):
        poll(metastore_store, engine)
    assert 0 < metastore_store.queue("news").count() < 300
    with pytest.raises(InvalidRequest, match="row 1"):
        outbox.flush(metastore_store, engine)
    assert metastore_store.queue("news").count() == 300


@only("sqlite")
def test_a_relay_looks_again_sooner_after_it_has_found_rows(metastore_store, engine):
    pace, sweeper, quiet_s = Pace(), Sweeper(outbox._mover(metastore_store, engine)), 0
    commit(engine, "a")
    run(pace.poll(sweeper))
    while quiet_s < 5:
        assert pace.wait_s == pytest.approx(min(WAIT_S_MIN + quiet_s / 10, WAIT_S_MAX))
        quiet_s += pace.wait_s
        run(pace.poll(sweeper))
