from metastore import Client, ops, value

with Client() as client:
    client.put("config/port", "80")
    client.txn(value("config/port") == b"80", [ops.put("config/port", "81")])

    with client.lease(10) as lease:  # a thread renews the lease
        client.put("workers/host-a", "10.0.0.1:80", lease=lease)

        with client.watch("config/", prefix=True) as watch:
            client.put("config/port", "82")
            print(next(watch).item.value)

        with client.lock("nightly"):
            print("one process at a time")
