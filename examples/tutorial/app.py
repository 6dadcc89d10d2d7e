import os
import signal
import sys
import time

import metastore

signal.signal(signal.SIGTERM, lambda *_: sys.exit())  # lets a running job finish
store = metastore.open("data")


def set_up():
    store.put("greeting", "hello")
    print("set up")


def send_report():
    store.put("reporter", str(os.getpid()))
    number = store.counter("reports").add()
    print(f"report {number}: {store.get_text('greeting')}")


store.once("set-up", set_up)
store.every(1, send_report)  # seconds
print("ready")
try:
    while True:
        time.sleep(60)  # a real program serves requests here
except KeyboardInterrupt:
    store.close()
    print("stopped")
