import os

import metastore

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
store.run_until_stopped()
print("stopped")
