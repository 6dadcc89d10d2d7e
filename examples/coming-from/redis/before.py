import redis

client = redis.Redis(host="127.0.0.1", port=6379)

client.set("config/port", "80")
with client.pipeline() as pipe:
    pipe.watch("config/port")
    if pipe.get("config/port") == b"80":
        pipe.multi()
        pipe.set("config/port", "81")
        pipe.execute()  # raises WatchError after a change

client.set("workers/host-a", "10.0.0.1:80", ex=10)  # the program must repeat this
print(client.keys("workers/*"))

with client.lock("nightly", timeout=10):
    print("one process at a time")
