import consul

client = consul.Consul(host="127.0.0.1", port=8500)

client.kv.put("config/port", "80")
index, found = client.kv.get("config/port")
client.kv.put("config/port", "81", cas=found["ModifyIndex"])  # returns False after a change

session = client.session.create(name="host-a", ttl=10, behavior="delete")
client.kv.put("workers/host-a", "10.0.0.1:80", acquire=session)  # renew the session regularly

if client.kv.put("nightly", "host-a", acquire=session):
    print("one process at a time")
    client.kv.put("nightly", "", release=session)

index, found = client.kv.get("config/port", index=index, wait="30s")  # returns after a change
client.session.destroy(session)
