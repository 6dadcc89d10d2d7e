from metastore import Client

with Client() as client:
    client.put("config/port", "80")
    print(client.get_text("config/port"))
    client.counter("reports").add()

    with client.lock("nightly"):
        print("one process at a time")
