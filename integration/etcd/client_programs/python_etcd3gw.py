"""A test program that runs common, documented operations with PyPI's etcd3gw (JSON over HTTP)."""

import base64
import threading
from typing import Any

import etcd3gw
import requests
from step_recorder import Recorder

recorder = Recorder()


def session_of(user: str, password: str) -> requests.Session:
    """Returns an authenticated HTTP session, because the library cannot authenticate users."""
    body = {"name": user, "password": password}
    answer = requests.post(f"{recorder.endpoints[2]}/v3/auth/authenticate", json=body, timeout=20)
    session = requests.Session()
    session.headers["Authorization"] = answer.json()["token"]
    return session


def keys_and_values(client: Any) -> None:
    recorder.record("put", [client.put("a/1", "one"), client.put("a/2", b"two")])
    recorder.record("get", [client.get("a/1"), client.get("none")])
    value, meta = client.get("a/1", metadata=True)[0]
    recorder.record("meta", [value, meta["key"], meta["version"], sorted(meta)])
    recorder.record("prefix", [v for v, _ in client.get_prefix("a/", sort_order="descend")])
    recorder.record("limit", client.get("a/", range_end="a0", limit=1, sort_target="mod"))
    recorder.record("all", len(client.get_all()) > 1)
    recorder.record("create", [client.create("a/2", "x"), client.create("a/3", "x")])
    recorder.record("swap", [client.replace("a/3", "x", "y"), client.replace("a/3", "x", "z")])
    recorder.record("delete", [client.delete("a/3"), client.delete("a/3")])
    recorder.record("delete prefix", client.delete_prefix("a/"))


def transactions(client: Any) -> None:
    key = base64.b64encode(b"t/1").decode()
    put = {"request_put": {"key": key, "value": key}}
    compare = [{"key": key, "target": "VERSION", "result": "EQUAL", "version": 0}]
    ask = {"compare": compare, "success": [put, {"request_range": {"key": key}}]}
    done = client.transaction({**ask, "failure": [{"request_delete_range": {"key": key}}]})
    recorder.record("txn", [done["succeeded"], [sorted(answer) for answer in done["responses"]]])
    recorder.record("txn else", sorted(client.transaction(ask)))


def leases(client: Any) -> None:
    lease = client.lease(ttl=60)
    client.put("l/1", "x", lease=lease)
    recorder.record("lease", [lease.id > 0, lease.ttl() > 50, lease.keys(), lease.refresh()])
    lease.revoke()
    recorder.record("revoked", [client.get("l/1"), lease.ttl(), lease.refresh()])
    with client.lock("resource", ttl=30) as lock:
        recorder.record("lock", [lock.is_acquired(), lock.refresh()])
        recorder.record("second lock", client.lock("resource").acquire())
    recorder.record("unlocked", client.lock("resource").acquire())
    client.delete("/locks/resource")


def watches(client: Any) -> None:
    client.put("w/1", "a")
    start = int(client.get("w/1", metadata=True)[0][1]["mod_revision"])
    events, cancel = client.watch_prefix("w/", start_revision=start)
    client.put("w/2", "b")
    client.delete("w/2")
    seen = []
    for event in events:
        seen.append((event.get("type", "PUT"), event["kv"]["key"], event["kv"].get("value")))
        if len(seen) == 3:
            cancel()
            break
    recorder.record("watch", seen)
    # The put can come before or after the watch starts. `start_revision` covers both cases.
    later = threading.Timer(0.2, client.put, ("w/3", "c"))
    later.start()
    once = client.watch_once("w/3", timeout=20, start_revision=start, prev_kv=True)
    recorder.record("watch once", once["kv"]["value"])
    later.join()
    try:
        client.watch_once("w/4", timeout=0.1)
    except etcd3gw.exceptions.WatchTimedOut:
        recorder.record("watch in vain")


def cluster(client: Any) -> None:
    members = client.members()
    recorder.record("members", [sorted(member) for member in members])
    status = client.status()
    recorder.record("status", status["leader"] in {member["ID"] for member in members})
    recorder.record(
        "numbers", [int(status[name]) > 0 for name in ("raftTerm", "raftIndex", "dbSize")]
    )
    try:
        client.post(client.get_url("/lease/revoke"), json={"ID": 77})
    except etcd3gw.exceptions.Etcd3Exception as error:
        recorder.record("no such lease", str(error.detail_text))


def main() -> None:
    host, port = recorder.host_ports[2]
    session = session_of(recorder.user, recorder.password) if recorder.user else None
    client = etcd3gw.client(host=host, port=port, timeout=20, session=session)
    recorder.record("path", client.api_path)
    for part in (keys_and_values, transactions, leases, watches, cluster):
        part(client)
    recorder.end()


main()
