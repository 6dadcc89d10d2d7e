from kazoo.client import KazooClient

client = KazooClient(hosts="127.0.0.1:2181")
client.start()

client.create("/config/port", b"80", makepath=True)
data, stat = client.get("/config/port")
client.set("/config/port", b"81", version=stat.version)  # raises BadVersionError after a change

client.create("/workers/host-a", b"10.0.0.1:80", ephemeral=True, makepath=True)
print(client.get_children("/workers"))


@client.DataWatch("/config/port")
def changed(data, stat):
    print(data)


with client.Lock("/nightly", "host-a"):
    print("one process at a time")
client.stop()
