import psycopg

MIGRATION, NIGHTLY = 1, 2  # all programs must agree on the numbers

with psycopg.connect("dbname=shop", autocommit=True) as connection:
    with connection.transaction():
        connection.execute("SELECT pg_advisory_xact_lock(%s)", [MIGRATION])
        connection.execute("CREATE TABLE IF NOT EXISTS done (name text PRIMARY KEY)")
        added = connection.execute(
            "INSERT INTO done VALUES ('migration-17') ON CONFLICT DO NOTHING"
        )
        if added.rowcount:
            print("once for all time")

    connection.execute("SELECT pg_advisory_lock(%s)", [NIGHTLY])
    try:
        print("one process at a time")
    finally:
        connection.execute("SELECT pg_advisory_unlock(%s)", [NIGHTLY])
