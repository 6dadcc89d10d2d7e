"""The contents of the golden data directories, folders and backups: what a release writes into
them, and what every later release must find there.

Run as a program, this module fills the store of a folder or of an endpoint. It then exits without
closing its client, so that the locks stay held.
"""

import os
import sys
from datetime import UTC, datetime
from pathlib import Path

import metastore
from metastore import Client, ops
from metastore.testing.waiting import eventually
from metastore.transport.encryption.curve_keys import keys_of
from metastore.transport.encryption.secret import Secret, file_content
from metastore.transport.encryption.tokens import Token, format_url

# Each part has the same contents. A snapshot is taken between them, and becomes the golden backup.
PARTS = IN_SNAPSHOT, IN_LOG = "snapshot/", "log/"
CENTURY_S = 100 * 365 * 86_400  # nothing may expire while the files are in use
CLUSTER_ID = "golden"
_SECRET = Secret(bytes(range(32)))


class Total:
    """A replicated state machine."""

    def __init__(self) -> None:
        self.value = 0

    def apply(self, command: int) -> int:
        self.value += command
        return self.value

    def snapshot(self) -> int:
        return self.value

    def restore(self, state: int) -> None:
        self.value = state


def write_secret(path: Path) -> Path:
    path.touch(0o600)
    path.write_bytes(file_content([_SECRET]))
    return path


def _token(part: str) -> Token:
    return Token(keys_of(part.encode().ljust(32, b".")), (_SECRET.server.public,))


def fill(client: Client, part: str) -> list[object]:
    """Returns the objects that must not be closed or collected."""
    client.admin.token_add(part.strip("/"), _token(part).keys.public, write=part + "app/")
    store = client.namespace(part)
    store.put("app/setting", "old")
    store.txn([], [ops.put("app/setting", "new"), ops.put(b"\0\xff", json={"a": [1]})])
    store.put("deleted", "1")
    store.delete("deleted")
    store.counter("visits").add(3)
    lease = store.lease(CENTURY_S, keep_alive=False)
    store.put("leased", "1", lease=lease)
    store.put("expiring", "1", ttl_s=CENTURY_S)
    acquisition = store.lock("deploy", lease=lease).acquire()
    store.put("fencing token", json=acquisition.fencing_token)
    store.batch([ops.hit("limits/", "ip", 2, window_s=CENTURY_S, limit=3)])

    queue = store.queue("mail", max_attempts=1)
    queue.put("undeliverable")
    queue.take(timeout_s=30).fail("no such mailbox")
    queue.put("normal")
    queue.put("urgent", priority=5)
    queue.put("delayed", at=datetime(2200, 1, 1, tzinfo=UTC))
    paused = store.queue("webhooks", retry_delay_s=CENTURY_S)
    paused.put("retried")
    paused.take(timeout_s=30).fail("HTTP 503")
    paused.pause()

    grouped = store.queue("events", max_attempts=1)
    for text in ("dead", "first", "blocked"):
        grouped.put(text, group=b"\xff", unique=text, unique_for_s=CENTURY_S)
    grouped.take(timeout_s=30).fail("HTTP 400")

    files = store.queue("files", retry_delay_s=CENTURY_S)
    limited = {"group": "ann", "group_limit": 2, "headers": {"a": "ü"}, "expires_s": CENTURY_S}
    files.put("retried", unique="a", **limited)
    retried = files.take(timeout_s=30)
    for text in ("first", "second", "blocked"):
        files.put(text, unique="a" if text == "blocked" else None, max_attempts=1, **limited)
    retried.fail("HTTP 503")

    store.once("migration", lambda: None)
    with store.every("0 0 1 1 *", lambda: None, name="report"):
        job = store.job("report")
        eventually("the job is registered", lambda: (info := job.info()) and info.next_tick)
        job.run_now()
        eventually("the job has run", lambda: job.info().last_run)
        job.pause()
    with store.state_machine("total", Total()) as total:
        total.apply(40)
        total.apply(2)
    return [store, lease, acquisition]


def check(client: Client, part: str, release: str) -> None:
    """Reads and uses everything that `fill` has written in this release."""
    if release != "0.1.0":
        _check_groups(client, part)
    if release not in ("0.1.0", "0.2.0", "0.3.0"):
        _check_properties(client, part)
    (token,) = [one for one in client.admin.tokens() if one.user == part.strip("/")]
    assert token.public_key == _token(part).keys.public
    store = client.namespace(part)
    setting = store.get("app/setting")
    assert (setting.value, setting.version) == (b"new", 2)
    assert store.get_json(b"\0\xff") == {"a": [1]}
    assert store.get("deleted") is None
    assert store.counter("visits").add(1) == 4
    for key in ("leased", "expiring"):
        lease = store.time_to_live(store.get(key).lease)
        assert 0 < lease.ttl_s <= lease.granted_ttl_s == CENTURY_S
    assert store.lock("deploy").acquire(blocking=False) is None
    client.admin.revoke(store.get("leased").lease)
    with store.lock("deploy", timeout_s=30) as acquisition:
        assert acquisition.fencing_token > store.get_json("fencing token")
    hits = store.batch([ops.hit("limits/", "ip", window_s=CENTURY_S, limit=3)] * 2)
    assert [(hit.is_allowed, hit.count) for hit in hits] == [(True, 3), (False, 3)]

    queue = store.queue("mail")
    (dead,) = queue.dead_letters()
    assert (dead.value, dead.reason) == (b"undeliverable", "no such mailbox")
    assert queue.count() == 3
    assert [message.value for message in queue.take_many(9, 30)] == [b"urgent", b"normal"]
    paused = store.queue("webhooks")
    assert paused.retry_all_now() == 1
    assert paused.take(timeout_s=0) is None
    assert paused.resume()
    assert paused.take(timeout_s=30).value == b"retried"

    assert not store.once("migration", lambda: None)
    job = store.job("report").info()
    assert "0 0 1 1 *" in job.schedule
    assert (job.is_paused, job.runs_count, job.last_run.outcome) == (True, 1, "ok")
    with store.state_machine("total", Total()) as total:
        assert total.apply(1) == 43


def _check_groups(client: Client, part: str) -> None:
    """Checks what `fill` writes from release 0.2.0 on."""
    queue = client.namespace(part).queue("events")
    (dead,) = queue.dead_letters()
    assert queue.put("duplicate", unique="dead") == dead.id
    assert queue.requeue(dead)
    for text in ("first", "blocked", "dead"):
        (message,) = queue.take_many(9, 30)
        assert (message.text, message.group) == (text, "\udcff")
        message.done()


def _check_properties(client: Client, part: str) -> None:
    """Checks what `fill` writes from release 0.4.0 on."""
    queue = client.namespace(part).queue("files")
    assert queue.count(group="ann") == 4
    first, second = queue.take_many(9, 30)
    assert (first.text, second.text, second.headers) == ("first", "second", {"a": "ü"})
    assert queue.message(second.id).expires is not None
    assert queue.cancel(unique="a")
    first.done()
    second.fail("its only attempt")
    assert (queue.count(), len(queue.dead_letters())) == (0, 1)


def check_history(client: Client, part: str) -> None:
    """Checks the earlier revisions, which a restore discards."""
    key = part + "app/setting"
    with client.watch(key, start_revision=client.get(key).create_revision) as watch:
        assert [next(watch).item.value, next(watch).item.value] == [b"old", b"new"]


def check_token(endpoint: str, part: str) -> None:
    with Client(format_url(_token(part), [endpoint]), timeout_s=30) as application:
        assert application.get_text(part + "app/setting") == "new"
        try:
            application.get(part + "leased")
        except metastore.PermissionDenied:
            return
    raise AssertionError("the token can read outside its prefix")


if __name__ == "__main__":
    match sys.argv[1:]:
        case [part, folder]:
            kept = fill(metastore.open(folder, timeout_s=30), part)
        case [part, endpoint, secret_file]:
            kept = fill(Client(endpoint, secret_file=secret_file, timeout_s=30), part)
    os._exit(0)
