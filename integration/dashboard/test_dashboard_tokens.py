"""The links to and from locks, leases and jobs work with the token that was shown them."""

from base64 import b64decode, b64encode
from collections.abc import Iterator
from itertools import count
from typing import Any

import pytest

from integration.dashboard.test_dashboard import ask
from integration.support.browser import CHROMIUM, WAIT_MS, Open, sign_in
from integration.support.hung_locks import hang_lock
from integration.support.tenants import add_token, url_of
from metastore import Client
from metastore.activity.jobs import Record, Run
from metastore.client.activity.locks import read_locks
from metastore.testing import LocalCluster

api = pytest.importorskip("playwright.sync_api")
needs_browser = pytest.mark.skipif(CHROMIUM is None, reason="there is no Chromium")
api.expect.set_options(timeout=WAIT_MS)

USERS = (f"user-{number}" for number in count())
PART = "You see only what you have permission to read."


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalCluster]:
    with LocalCluster(1, etcd=True, secret=True, settings={"sync": "never"}) as one:
        admin = one.client()
        for folder in ("_locks/", "shop/_locks/", "shop-_locks/"):
            hang_lock(admin, f"{folder}deploy")
        hang_lock(admin, "_locks/deploy2")
        lease = admin.lease(600)
        for key in (f"etcd/mutex/{lease.id:x}", "config/app1", "config/secret"):
            admin.put(key, "", lease=lease)
        failed = Run(
            number=1, tick_ms=1, attempt=1, host="web", pid=7, started_ms=1, outcome="failed"
        )
        record = Record(writer=1, schedule="every 60 s", last=failed, failures_count=1)
        for name in ("export", "import"):
            admin.put(f"_jobs/every/{name}", record.encode())
        with admin.semaphore("pool", 2, ttl_s=600), admin.election("chief", ttl_s=600):
            yield one


def token_for(cluster: LocalCluster, *prefixes: str) -> str:
    with cluster.client() as admin:
        return url_of(cluster, add_token(admin, next(USERS), read=prefixes))


def ask_for_locks(cluster: LocalCluster, token: str, prefix: str) -> tuple[int, Any]:
    body = {"prefix": b64encode(prefix.encode()).decode()}
    return ask(cluster.etcd_endpoints[0], "/dashboard/api/locks", body, Authorization=token)


@pytest.mark.parametrize(
    ("readable", "name", "folders"),
    [
        ("_locks/deploy/", "deploy", ["_locks/deploy/"]),
        ("_locks/", "deploy", ["_locks/deploy/", "_locks/deploy2/"]),
        ("_semaphores/pool/", "pool", ["_semaphores/pool/"]),
        ("_elections/chief/", "chief", ["_elections/chief/"]),
        ("shop/", "shop/deploy", ["shop/_locks/deploy/"]),
        ("shop/_locks/deploy/", "shop/deploy", ["shop/_locks/deploy/"]),
        ("shop-_locks/deploy/", "shop-deploy", ["shop-_locks/deploy/"]),
        ("etcd/mutex/", "etcd/mutex", ["etcd/mutex/"]),
    ],
)
def test_a_token_finds_its_locks_by_name_by_key_and_without_a_prefix(
    cluster: LocalCluster, readable: str, name: str, folders: list[str]
) -> None:
    token = token_for(cluster, readable)
    for prefix in (name, readable, ""):
        status, reply = ask_for_locks(cluster, token, prefix)
        assert (status, reply.get("is_restricted")) == (200, True), prefix
        rows = reply["locks"]["rows"] + reply["leaders"]["rows"]
        assert [b64decode(row["prefix"]).decode() for row in rows] == folders
        keys = [key for lease in reply["leases"]["rows"] for key in lease["keys"]["rows"]]
        assert keys
        assert all(b64decode(key).decode().startswith(readable) for key in keys)
    with Client(token) as client:  # as `metastore locks NAME`
        assert [lock.prefix.decode() for lock in read_locks(client, name.encode())] == folders


def test_a_listing_is_whole_only_for_a_token_that_reads_all_of_it(cluster: LocalCluster) -> None:
    token = token_for(cluster, "")
    for prefix, locks_count in (("", 6), ("deploy", 2)):
        reply = ask_for_locks(cluster, token, prefix)[1]
        assert (reply["is_restricted"], reply["locks"]["count"]) == (False, locks_count)
    assert ask_for_locks(cluster, token_for(cluster, "_locks/deploy/"), "other")[0] == 403


def signed_in(cluster: LocalCluster, open_page: Open, view: str, readable: str) -> api.Page:
    page = open_page(cluster.etcd_endpoints[0], view)
    sign_in(page, "", token_for(cluster, readable))
    return page


@needs_browser
def test_a_finding_leads_to_its_lock_and_on_to_its_keys(
    cluster: LocalCluster, open_page: Open
) -> None:
    page = signed_in(cluster, open_page, "jobs", "_locks/deploy/")
    page.locator("#jobs-findings a").click()
    for text in ("web-1:7", "web-2:7"):
        api.expect(page.locator("#list-of-locks")).to_contain_text(text)
    api.expect(page.locator("#locks-lists")).to_contain_text(PART)
    page.locator("#list-of-locks a.name").click()
    api.expect(page.locator("#found")).to_have_text("2 keys")


@needs_browser
def test_a_lease_and_its_key_lead_to_each_other_in_a_folder_that_is_partly_readable(
    cluster: LocalCluster, open_page: Open
) -> None:
    page = signed_in(cluster, open_page, "locks", "config/app")
    page.locator("#list-of-leases summary").click()
    page.get_by_role("link", name="config/app1").click()
    api.expect(page.locator("#found")).to_have_text("1 key")
    page.locator("#keys dd a[href*='/locks']").click()
    api.expect(page.locator("#names")).to_have_value("config/")
    page.reload()  # so that the rows of the first visit are gone
    sign_in(page, "", token_for(cluster, "config/app"))
    api.expect(page.locator("#list-of-leases a")).to_have_text(["config/app1"])


@needs_browser
def test_a_finding_leads_to_its_job_with_a_token_for_that_job(
    cluster: LocalCluster, open_page: Open
) -> None:
    page = signed_in(cluster, open_page, "jobs", "_jobs/every/export")
    page.locator("#jobs-findings a").click()
    api.expect(page.locator("#jobs .details")).to_contain_text("permission to read _jobs/recent/")
