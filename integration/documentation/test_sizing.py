"""The counts in docs/operations/full-store.md#how-much-fits agree with what a store counts."""

import re

import pytest

from integration import ROOT
from integration.support.opened_folders import next_line
from metastore.integrations.counter_budget import counters_that_fit
from metastore.transport.protocol.detailed_status import StoreStatus

PAGE = ROOT / "docs" / "operations" / "full-store.md"
QUOTA_BYTES = 112 << 20  # in a container of 512 MiB
PROGRAM = """
import uuid, metastore, metastore.integrations.celery
from celery import Celery
from metastore.testing.waiting import eventually

store = metastore.open("data")
queue = store.queue("orders")
app = Celery("shop", broker="metastore://./data", backend="metastore://./data")

@app.task(name="tasks.add")
def add(a, b):
    return a + b

def status():
    (only,) = store.admin.status().values()
    return only

def used_after(numbers):
    for number in numbers:
        {statement}
    revision = store.range("any").revision
    eventually("the status is current", lambda: status().revision >= revision)
    return status().used_bytes

before = used_after(range(1))
print((used_after(range(1000, 1100)) - before) / 100)
"""
UNIQUE = 'queue.put("17", unique=f"item {number}", unique_for_s=3600); queue.take().done()'


def counts_of(item):
    (cell,) = re.findall(rf"^\|[^|]*{item}[^|]*\|([^|]*)\|", PAGE.read_text("utf-8"), re.MULTILINE)
    return [int(count.replace(",", "")) for count in re.findall(r"\d+,\d+", cell)]


@pytest.mark.parametrize(
    ("item", "position", "statement"),
    [
        ("Tiny queue message", 0, 'queue.put("17")'),
        ("Tiny queue message", 1, 'queue.put("17", delay_s=3600)'),
        ("Unique name", 0, UNIQUE),
        ("Record of", 0, 'store.once(f"migration-{number}", lambda: None)'),
        ("Waiting Celery task", 0, "add.delay(1, 2)"),
        ("Waiting Celery task", 1, "add.apply_async((1, 2), countdown=3600)"),
        ("Celery result", 0, "app.backend.mark_as_done(str(uuid.uuid4()), 3)"),
    ],
)
def test_as_many_items_fit_as_the_table_says(programs, item, position, statement):
    item_bytes = float(next_line(programs.start(PROGRAM.format(statement=statement))))
    assert counts_of(item)[position] == pytest.approx(QUOTA_BYTES / item_bytes, rel=0.1)


def test_a_storage_of_limits_keeps_as_many_counters_as_the_table_says():
    store = StoreStatus(quota_bytes=QUOTA_BYTES, supported_bytes=QUOTA_BYTES, quota_source="cgroup")
    assert counts_of("Rate limit counter") == [
        pytest.approx(counters_that_fit(store, b""), rel=0.1)
    ]
