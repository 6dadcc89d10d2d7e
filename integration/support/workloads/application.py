"""An application that uses keys, a lease, a lock and a queue until its standard input ends.

    python application.py NAME ENDPOINT...

It then prints a JSON report of what was acknowledged. Any failed call ends it with a traceback. It
imports only the public API, so that it also runs with the wheel of an earlier release.
"""

import json
import select
import sys

import metastore

TTL_S = 60  # longer than any failover, even on a busy machine
PAUSE_S = 0.02


def main(name: str, *endpoints: str) -> None:
    rounds, taken = 0, []
    with metastore.Client(endpoints, timeout_s=TTL_S) as client, client.lease(TTL_S) as lease:
        client.put(f"alive/{name}", "", lease=lease)
        queue = client.queue("work", ttl_s=TTL_S)
        while not select.select([sys.stdin], [], [], PAUSE_S)[0]:
            with client.lock("counter", ttl_s=TTL_S):  # two holders would lose an increment
                client.put("counter", str(int(client.get_text("counter", "0")) + 1))
            queue.put(f"{name}/{rounds}")
            # Every other message stays in the queue, so that snapshots contain messages.
            if rounds % 2 and (message := queue.take(TTL_S)) is not None:
                with message:
                    taken.append(message.text)
            client.put(f"written/{name}/{rounds}", str(rounds))
            rounds += 1
        assert client.get(f"alive/{name}") is not None, "the lease has expired"
    json.dump({"version": metastore.__version__, "rounds": rounds, "taken": taken}, sys.stdout)


if __name__ == "__main__":
    main(*sys.argv[1:])
