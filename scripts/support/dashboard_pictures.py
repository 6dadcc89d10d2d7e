#!/usr/bin/env python3
"""Kills the leader of a real cluster, and takes screenshots of the dashboard. Requires Chromium.

python3 scripts/support/dashboard_pictures.py            updates the screenshots in docs/operations
python3 scripts/support/dashboard_pictures.py --all DIR  saves every screen at two widths
"""

import argparse
import contextlib
import itertools
import json
import logging
import math
import multiprocessing
import random
import socket
import sys
import threading
import time
from collections.abc import Iterator
from itertools import batched
from pathlib import Path
from typing import Any

import environment

GUIDE = environment.ROOT / "docs" / "operations"
# Width and height in pixels, and the colour scheme.
DEVICES = {"desktop": (1100, 760, "light"), "phone": (390, 760, "dark")}
# The screens that the guide shows, with the top and the height of each picture in pixels.
IN_THE_GUIDE = {
    "failover": (0, 1610),
    "keys": (0, 660),
    "activity": (0, 1168),
    "group": (832, 562),
}
PLOTTED_S = 25  # before and after the failure; the plots get a value every five seconds
TIMEOUTS = {"heartbeat_ms": 100, "election_timeout_ms": 1000}  # the defaults of a real node
SHOWN_MS = 1_000
FEATURES = {"search": True, "export": {"formats": ["csv", "pdf"], "rows_max": 50_000}}
LONG_KEY = "config/" + "a-very-long-name-" * 30 + "end"
KEYS = [
    ("config/features", '{"search": true}'),
    ("config/features", json.dumps(FEATURES)),
    ("config/port", "8080"),
    ("config/logo.png", b"\x89PNG\r\n" + bytes(range(200))),
    ("config/regions/eu", "frankfurt"),
    ("config/regions/us", "ohio"),
    (LONG_KEY, "1"),
    *((f"users/{number:05}", "{}") for number in range(15_000)),
    # With many more folders, the search for namespaces would stop early, and the page would say so.
    *((f"orders/{number // 10:03}/{number}", "{}") for number in range(1_000)),
]


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--all", type=Path, metavar="DIR", help="save all screens in this folder")
    folder = parser.parse_args().all
    environment.enter(extras=("dev",))
    import stopping

    from integration.support.browser import CHROMIUM, running_browser
    from metastore.testing import LocalCluster

    if CHROMIUM is None:
        parser.error(
            "Chromium is not installed; install it, for example with `apt install chromium`"
        )
    cluster = LocalCluster(etcd=True, settings={"cluster_name": "shop-production", **TIMEOUTS})
    with (
        stopping.on_signals(),
        cluster,
        running_browser() as browser,
        contextlib.ExitStack() as stack,
    ):
        pages = {
            device: browser.new_page(
                viewport={"width": width, "height": height}, color_scheme=scheme
            )
            for device, (width, height, scheme) in DEVICES.items()
        }
        for page in pages.values():
            page.on("pageerror", lambda error: print(error.stack, file=sys.stderr))
        start_workers(cluster, stack)
        start_programs(cluster, stack)  # last, because its locks count as stuck after a minute
        for screen in screens(cluster, list(pages.values()), stack):
            for device, page in pages.items():
                if folder is not None:
                    page.screenshot(path=folder / f"{screen}-{device}.png", full_page=True)
                elif screen in IN_THE_GUIDE and device == "desktop":
                    top, height = IN_THE_GUIDE[screen]
                    clip = {"x": 0, "y": top, "width": 1100, "height": height}
                    path = GUIDE / f"dashboard-{screen}.png"
                    page.screenshot(path=path, full_page=True, clip=clip)
    return 0


def start_programs(cluster: Any, stack: contextlib.ExitStack) -> None:
    """Stores 16,000 keys, and starts clients that hold locks and write."""
    from metastore import MetastoreError, ops

    def in_background(function: Any) -> None:
        def call() -> None:
            with contextlib.suppress(MetastoreError):  # the client is closed at the end
                function()

        threading.Thread(target=call, daemon=True).start()

    def write() -> None:
        for step in itertools.count():
            first.batch([ops.add("visits")] * round(12 + 8 * math.sin(step / 20)))
            time.sleep(0.1)

    first, *others = (stack.enter_context(cluster.client()) for _ in range(3))
    for pairs in batched(KEYS, 1000, strict=False):
        first.batch([ops.put(*pair) for pair in pairs])
    for number, client in enumerate((first, *others)):
        held = (
            client.lock("invoices/2041"),
            client.semaphore("exports", 2),
            client.election("mailer"),
        )
        for one in held:
            in_background(one.__enter__)
        client.put(f"workers/web-{number}", f"10.0.0.{number}:80", ttl_s=600)
    in_background(write)


def run_worker(endpoints: list[str], host: str) -> None:
    """Runs the jobs and the consumers of a shop. One job begins to fail, and another one hangs."""
    from metastore import Client

    def work(seconds: float) -> None:
        time.sleep(seconds * random.uniform(0.5, 1.5))

    def expire_carts() -> None:
        work(0.2)

    def send_digest() -> None:
        work(0.6)

    def poll_prices() -> None:
        work(3600 if store.get("prices/hang") else 0.3)

    def sync_stock() -> None:
        if store.get("stock/fail"):
            work(0.5)
            raise ConnectionError("the warehouse is not responding")
        work(0.2)

    def send_mail(message: Any) -> None:
        if not message.json()["to"].endswith(".org"):
            raise ValueError("550 mailbox unavailable")
        work(1)

    def make_thumbnail(message: Any) -> None:
        work(2)

    def call_webhook(message: Any) -> None:
        raise ConnectionError(f"https://{message.group}.example.org/hook returned HTTP 503")

    logging.disable()
    socket.gethostname = lambda: host  # the pictures are published
    store = Client(endpoints)
    store.once("migration-7", expire_carts)
    store.every("*/5 * * * *", expire_carts)
    store.every("0 6 * * *", send_digest)
    store.every(5, poll_prices)
    store.every(60, sync_stock)
    store.queue("mails", max_attempts=1).consume(send_mail, concurrency=4)
    store.queue("thumbnails").consume(make_thumbnail, concurrency=2)
    store.queue("webhooks", retry_delay_s=1800).consume(call_webhook)
    threading.Event().wait()


def start_workers(cluster: Any, stack: contextlib.ExitStack) -> None:
    """Starts two workers, and requests runs of their jobs until each has recent runs."""
    from metastore.testing.waiting import eventually

    def run(name: str, count: int) -> None:
        job = store.job(name)
        eventually(f"{name} exists", job.info)
        for _ in range(count):
            before = job.info().runs_count
            job.run_now()
            eventually("the run ends", lambda n=before: any(r.number > n for r in job.info().runs))

    store = stack.enter_context(cluster.client())
    for host in ("web-1", "web-2"):
        arguments = (list(cluster.endpoints), host)
        worker = multiprocessing.get_context("spawn").Process(target=run_worker, args=arguments)
        worker.start()
        stack.callback(worker.kill)
    run("poll_prices", 20)
    store.put("prices/hang", "")
    run("sync_stock", 17)
    store.put("stock/fail", "")
    run("sync_stock", 3)
    run("expire_carts", 20)
    run("send_digest", 12)
    mails, thumbnails = store.queue("mails"), store.queue("thumbnails")
    for address in ("ann@example.ogr", "bob@localhost"):
        mails.put(json={"to": address})
    for number in range(12):
        mails.put(json={"to": f"user{number}@example.org"}, delay_s=3600)
    for number in range(240):
        thumbnails.put(f"photos/{number}.jpg")
    for customer, count in (("customer-7", 201), ("customer-12", 4)):
        for number in range(count):
            store.queue("webhooks").put(json={"order": 5000 + number}, group=customer)


def screens(cluster: Any, pages: list[Any], stack: contextlib.ExitStack) -> Iterator[str]:
    """Yields the name of each screen while all pages show it."""

    def show(name: str, address: str, text: str, button: str = "") -> str:
        for page in pages:
            page.goto(f"{cluster.etcd_endpoints[serving - 1]}/dashboard/#/{address}")
            if button:
                page.get_by_role("button", name=button).click()
            page.get_by_text(text).locator("visible=true").first.wait_for()
        pages[0].wait_for_timeout(SHOWN_MS)
        return name

    first = cluster.leader()
    serving, last = cluster.others(first)
    yield show("activity", "jobs", "2 jobs")
    yield show("failures", "jobs?open=_jobs/every/sync_stock", "Recent failures")
    yield show("dead-letters", "jobs?open=_queues/mails/%23", "550 mailbox")
    yield show("group", "jobs?open=_queues/webhooks/%23", "200 blocked messages")
    yield show("locks", "locks", "invoices/2041")
    yield show("healthy", "cluster", "All 3 nodes are up.")
    yield show("folders", "keys", "users/")
    yield show("many-keys", "keys?prefix=users/", "00099")
    yield show("long-key", f"keys?prefix=config/&key={LONG_KEY}", "Revision")
    yield show("hex", "keys?prefix=config/&key=config/logo.png", "Revision")
    features = "keys?prefix=config/&key=config/features"
    yield show("keys", features, "Revision")
    yield show("editor", features, "Format JSON", button="Edit")
    with cluster.client() as client:
        client.put("config/features", '{"search": false}')
    yield show("conflict", features, "Nothing was saved", button="Save")
    show("", "cluster", "All 3 nodes are up.")
    cluster.kill(first)
    pages[0].wait_for_timeout(1000 * PLOTTED_S)
    yield show("failover", "cluster", "Writes continue")
    stack.close()
    cluster.kill(last)
    yield show("no-majority", "cluster", "There is no leader.")
    yield show("no-majority-keys", "keys?prefix=config/&key=config/port", "may be outdated")
    cluster.kill(serving)
    for page in pages:
        page.click("#show-cluster")
        page.locator("#cluster-notice").filter(has_text="No gateway can be reached").wait_for()
    pages[0].wait_for_timeout(SHOWN_MS)
    yield "no-response"


if __name__ == "__main__":
    raise SystemExit(main())
