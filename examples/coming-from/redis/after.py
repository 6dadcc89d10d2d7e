from metastore import Client, ops, value

with Client() as client:
    client.put("config/port", "80")
    client.txn(value("config/port") == b"80", [ops.put("config/port", "81")])

    with client.registry("workers").register("host-a", "10.0.0.1:80"):  # renewed in the background
        print(list(client.registry("workers").workers()))

        with client.lock("nightly") as held:
            print("one process at a time, with token", held.fencing_token)
