# shop.py
import os
from contextlib import asynccontextmanager

from fastapi import FastAPI, HTTPException

import metastore

store = metastore.aio.open("~/shop-store")  # outside the code, so it survives deployments


async def fill_stock():
    await store.put("tickets", json=100)


async def report(tick):
    left = await store.get_json("tickets", default=0)
    print(f"{tick.time}: process {os.getpid()} reports {left} tickets", flush=True)


@asynccontextmanager
async def lifespan(app):
    async with store:
        await store.once("fill-stock", fill_stock)  # the other workers wait for it
        store.every(5, report)  # runs in one worker
        yield


app = FastAPI(lifespan=lifespan)


@app.post("/tickets")
async def sell():
    async with store.lock("sale"):
        left = await store.get_json("tickets", default=0)
        if left == 0:
            raise HTTPException(409, "sold out")
        await store.put("tickets", json=left - 1)
    return {"ticket": left}
