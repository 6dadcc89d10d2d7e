from metastore import Client, mod_revision, ops

with Client() as client:
    client.put("config/port", "80")
    found = client.get("config/port")
    assert found is not None
    unchanged = mod_revision("config/port") == found.mod_revision
    assert client.txn(unchanged, [ops.put("config/port", "81")])  # false after a change

    with client.registry("workers").register("host-a", "10.0.0.1:80"):
        print(list(client.registry("workers").workers()))

        with client.mirror("config/") as config:  # a dict that follows the cluster
            print(config["port"].value)

        with client.lock("nightly"):
            print("one process at a time")
