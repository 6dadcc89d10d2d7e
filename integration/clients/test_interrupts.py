"""Ctrl-C reaches a program during its first calls, which are the ones that prepare something."""

import subprocess
import sys

from metastore.testing import LocalCluster

# msgspec discards whatever the hash of an annotated type raises, so no call may reach that method.
PROGRAM = """
import sys, traceback, typing
import django.conf
from metastore import Client

django.conf.settings.configure()
from metastore.integrations.django.tasks import _name_of

def report(self):
    traceback.print_stack()
    return id(self)

with Client(sys.argv[1]) as client:
    kind = list[typing.Annotated[int, ""]]
    client.put("numbers", "[1]")
    client.range("numbers")[0].json(kind)  # no import can prepare the type of an application
    type(typing.Annotated[int, ""]).__hash__ = report
    client.range("numbers")[0].json(kind)
    _name_of(b"{}")
    with client.watch("key") as watch, client.lock("lock"):
        client.put("key", "value")
        watch.get()
    queue = client.queue("queue")
    queue.put("body", group="group", headers={"name": "value"})
    queue.take().fail("reason")
    client.once("job", lambda: None)
    client.activity()
    client.admin.status()
    client.admin.members()
    client.admin.check_replicas()
    client.admin.tokens()
"""


def test_no_call_compiles_a_decoder_that_would_discard_an_interrupt():
    with LocalCluster(1, settings={"sync": "never"}) as cluster:
        command = [sys.executable, "-c", PROGRAM, cluster.endpoints[0]]
        done = subprocess.run(command, capture_output=True, text=True, timeout=60)
    assert (done.returncode, done.stderr) == (0, "")
