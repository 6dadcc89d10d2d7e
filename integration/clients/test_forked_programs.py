"""A program that makes its client and its mirror and then forks, as gunicorn --preload does."""

import subprocess
import sys

from integration.support.shared_cluster import SharedCluster

PROGRAM = """
import gc, os, signal, sys, threading
from metastore import Client

client = Client(sys.argv[1:], timeout_s=30)
mirror, is_over = client.mirror("forks/"), threading.Event()
watch = client.watch("forks/worker/", prefix=True)

def repeat(act):
    while not is_over.is_set():
        act()

acts = (mirror.items, lambda: client.put("forks/busy", ""), lambda: list(mirror.changes(0.01)))
threads = [threading.Thread(target=repeat, args=(act,), daemon=True) for act in acts]
for thread in threads:
    thread.start()
for number in range(12):
    client.put("forks/round", str(number))
    if not os.fork():
        signal.alarm(60)
        if number % 3:  # the others end without any use of the client
            client.put(f"forks/worker/{number}", "")
            changes = mirror.changes()
            while f"worker/{number}" not in mirror:
                next(changes)
            assert mirror["round"].text == str(number)
            del changes
        if number % 3 == 2:
            client.close()
            del client, mirror, watch, acts, threads
            gc.collect()
        sys.exit()
    assert os.wait()[1] == 0
    if number % 3:
        assert watch.get(30).item.key == b"forks/worker/%d" % number
is_over.set()
for thread in threads:
    thread.join()
client.close()
"""


def test_children_use_the_client_of_a_busy_parent_and_exit_without_disturbing_it(
    shared_cluster: SharedCluster,
) -> None:
    options = ("-W", "error", "-W", "ignore::DeprecationWarning")  # fork() beside threads
    command = [sys.executable, *options, "-c", PROGRAM, *shared_cluster.endpoints]
    ended = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (ended.returncode, ended.stderr) == (0, "")
