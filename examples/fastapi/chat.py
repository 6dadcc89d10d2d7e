# chat.py
import asyncio

from fastapi import FastAPI, WebSocket

import metastore

app = FastAPI()
store = metastore.aio.open("~/shop-store")


async def forward(watch, websocket):
    async for event in watch:
        await websocket.send_text(event.item.text)


@app.websocket("/chat")
async def chat(websocket: WebSocket):
    async with store.watch("channels/chat", exclude="delete") as watch:  # subscribe
        await websocket.accept()
        async with asyncio.TaskGroup() as tasks:
            forwarding = tasks.create_task(forward(watch, websocket))
            async for text in websocket.iter_text():  # until the browser disconnects
                await store.put("channels/chat", text)  # publish
            forwarding.cancel()
