import etcd3

client = etcd3.client(host="127.0.0.1", port=2379)

client.put("config/port", "80")
client.transaction(
    compare=[client.transactions.value("config/port") == "80"],
    success=[client.transactions.put("config/port", "81")],
    failure=[],
)

lease = client.lease(10)  # the program must call lease.refresh() every few seconds
client.put("workers/host-a", "10.0.0.1:80", lease)

events, cancel = client.watch_prefix("config/")
client.put("config/port", "82")
print(next(events).value)
cancel()

with client.lock("nightly", ttl=10):
    print("one process at a time")
lease.revoke()
