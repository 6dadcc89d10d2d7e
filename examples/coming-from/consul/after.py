from metastore import Client, mod_revision, ops

with Client() as client:
    client.put("config/port", "80")
    found = client.get("config/port")
    assert found is not None
    unchanged = mod_revision("config/port") == found.mod_revision
    assert client.txn(unchanged, [ops.put("config/port", "81")])  # false after a change

    with client.registry("workers").register("host-a", "10.0.0.1:80"):  # renewed in the background
        with client.lock("nightly"):  # waits until the lock is free
            print("one process at a time")

    with client.watch("config/port", start_revision=found.mod_revision + 1) as watch:
        if event := watch.get(timeout_s=30):
            print(event.item.text)
