import metastore

with metastore.open("data") as store:
    store.once("migration-17", lambda: print("once for all time"))

    with store.lock("nightly") as held:
        print("one process at a time, with token", held.fencing_token)
