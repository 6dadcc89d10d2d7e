"""Tests the relay's connection with each database."""

import pytest
import sqlalchemy as sa

from integration.frameworks.outbox.relays import (
    MARIADB,
    commit,
    customers,
    metadata,
    only,
    outbox,
    poll,
    received,
)


@only("postgresql")
def test_a_relay_that_is_suspended_after_its_delete_blocks_no_other(metastore_store, engine):
    impatient = sa.create_engine(engine.url, connect_args={"options": "-c lock_timeout=2s"})
    overtaken = []

    @sa.event.listens_for(engine, "after_cursor_execute")
    def overtake(connection, cursor, statement, *_):
        if statement.startswith("DELETE"):
            overtaken.append(outbox.flush(metastore_store, impatient))

    commit(engine, "a")
    outbox.flush(metastore_store, engine.execution_options(isolation_level="REPEATABLE READ"))
    impatient.dispose()
    assert (received(metastore_store), len(overtaken)) == (["a"], 1)


@only(MARIADB)
def test_a_relay_never_reads_uncommitted_rows(metastore_store, engine):
    dirty = sa.create_engine(engine.url, isolation_level="READ UNCOMMITTED")
    with engine.connect() as connection:
        outbox.put(connection, "mails", "rolled back")
        outbox.flush(metastore_store, dirty)
        with dirty.connect() as reader:  # the application keeps its level
            assert reader.execute(outbox.table.select()).all()
    dirty.dispose()
    assert received(metastore_store) == []


@only("postgresql")
def test_a_relay_replaces_a_connection_that_has_become_read_only(metastore_store, engine):
    commit(engine, "a")
    with engine.begin() as connection:
        connection.exec_driver_sql("SET default_transaction_read_only = on")
    with pytest.raises(sa.exc.DBAPIError, match="read-only"):
        outbox.flush(metastore_store, engine)
    outbox.flush(metastore_store, engine)
    assert received(metastore_store) == ["a"]


@only("postgresql", MARIADB)
def test_an_open_transaction_blocks_no_relay(metastore_store, engine):
    with engine.connect() as slow:
        outbox.put(slow, "imports", "open")
        commit(engine, *"abcde")
        outbox.flush(metastore_store, engine)
    assert received(metastore_store) == [*"abcde"]


@only("postgresql", MARIADB)
def test_a_relay_follows_the_schema_translate_map(metastore_store, engine):
    tenant = engine.execution_options(schema_translate_map={None: "tenant"})
    with tenant.begin() as connection:
        connection.execute(sa.schema.CreateSchema("tenant"))
        metadata.create_all(connection)
    commit(tenant, "a")
    for _ in range(2):
        outbox.flush(metastore_store, tenant)
    assert received(metastore_store) == ["a"]


@only("sqlite")
def test_an_error_keeps_a_database_in_memory(metastore_store, url):
    engine = sa.create_engine("sqlite://")
    customers.create(engine)
    with pytest.raises(sa.exc.OperationalError, match="no such table"):
        outbox.flush(metastore_store, engine)
    assert sa.inspect(engine).has_table("customers")
    engine.dispose()


@only("postgresql")
def test_a_sudden_backlog_is_not_read_with_the_plans_of_an_empty_table(metastore_store, engine):
    def rows_scanned():
        with engine.connect() as connection:  # the pool's only one
            connection.exec_driver_sql("SELECT pg_stat_force_next_flush()")
            connection.commit()
            query = "SELECT pg_stat_get_tuples_returned('metastore_outbox'::regclass)"
            return connection.exec_driver_sql(query).scalar()

    other = sa.create_engine(engine.url, isolation_level="AUTOCOMMIT", poolclass=sa.NullPool)
    with other.connect() as connection:
        connection.exec_driver_sql("ALTER TABLE metastore_outbox SET (autovacuum_enabled = off)")
        connection.exec_driver_sql("VACUUM ANALYZE metastore_outbox")
        for _ in range(20):
            poll(metastore_store, engine)
        connection.exec_driver_sql(
            "INSERT INTO metastore_outbox (token, created_s, queue, value, options) "
            "SELECT md5(n::text), 0, 'mails', 'x', '{}' FROM generate_series(1, 60000) AS n"
        )
    mails = metastore_store.queue("mails")
    poll(metastore_store, engine, lambda: mails.count() >= 640)
    assert rows_scanned() <= 60_000  # only by the query that has found the backlog
