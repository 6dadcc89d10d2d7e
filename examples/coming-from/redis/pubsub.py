import metastore

store = metastore.open("data")

# The subscriber, in any process. Without `prefix=True`, it follows a single channel.
with store.watch("channels/", prefix=True, exclude="delete") as subscription:
    # The publisher, in any process.
    store.put("channels/orders", json={"id": 17})
    store.put("channels/orders", json={"id": 18})

    for event in subscription:
        message = event.item.json(dict)
        print(event.item.key.decode(), message)
        if message["id"] == 18:
            break
