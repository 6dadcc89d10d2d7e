# shop/tickets.py
import os

from django.http import JsonResponse

import metastore
from metastore import create_revision, ops

store = metastore.open("~/shop-store")  # outside the code, so it survives deployments


def fill_stock():
    store.put("tickets", json=100, if_absent=True)  # a late run must not undo any sales


def report(tick):
    left = store.get_json("tickets", default=0)
    print(f"{tick.time}: process {os.getpid()} reports {left} tickets", flush=True)


def start_jobs():
    store.once("fill-stock", fill_stock)  # the other workers wait for it
    store.every(5, report)  # runs in one worker


def sell(request):
    with store.lock("sale") as held:
        left = store.get_json("tickets", default=0)
        if left == 0:
            return JsonResponse({"error": "sold out"}, status=409)
        still_held = create_revision(held.key) == held.fencing_token
        if not store.txn(still_held, [ops.put("tickets", json=left - 1)]):
            raise RuntimeError("the lock was lost")
    return JsonResponse({"ticket": left})
