# shop.py
import os
import time
from contextlib import asynccontextmanager

from fastapi import FastAPI, HTTPException

import metastore
from metastore import create_revision, ops

# Keep the data out of the project's folder, which a deployment may replace.
store = metastore.aio.open("~/shop-store")
threaded_store = metastore.open("~/shop-store")  # the same data, for plain functions
receipts = store.queue("receipts")


async def fill_stock():
    await store.put("tickets", json=100, if_absent=True)  # a late run must not undo any sales


async def report(tick):
    left = await store.get_json("tickets", default=0)
    print(f"{tick.time}: process {os.getpid()} reports {left} tickets", flush=True)


def send_receipt(message):  # blocking work, so a plain function, which runs in a thread
    threaded_store.put(f"receipts/{message.text}", "sending")
    time.sleep(0.1)  # stands for a mail library
    threaded_store.put(f"receipts/{message.text}", "sent")


@asynccontextmanager
async def lifespan(app):
    async with store:
        await store.once("fill-stock", fill_stock)  # the other workers wait for it
        store.every(5, report)  # runs in one worker
        receipts.consume(send_receipt, concurrency=4)  # runs in every worker
        yield


app = FastAPI(lifespan=lifespan)


@app.post("/tickets")
async def sell():
    async with store.lock("sale") as held:
        left = await store.get_json("tickets", default=0)
        if left == 0:
            raise HTTPException(409, "sold out")
        still_held = create_revision(held.key) == held.fencing_token
        sale = [ops.put("tickets", json=left - 1), ops.enqueue("receipts", str(left))]
        if not await store.txn(still_held, sale):
            raise RuntimeError("the lock was lost")
    return {"ticket": left}


@app.get("/receipts/{ticket}")
async def receipt(ticket: int):
    progress = await store.get(f"receipts/{ticket}")
    return {"progress": progress.text if progress else "not started"}
