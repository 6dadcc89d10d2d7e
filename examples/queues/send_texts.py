# send_texts.py
import asyncio
import sys

import httpx

import metastore


async def main(url):
    async with httpx.AsyncClient(timeout=10) as http, metastore.aio.open("data") as store:
        texts = store.queue("texts", limit=3)  # at most 3 calls at a time, across all workers

        async def send(message):
            response = await http.post(url, json=message.json())
            if response.status_code == 429:
                header = response.headers.get("Retry-After", "")  # can also be a date
                raise metastore.RetryAfter(int(header) if header.isdecimal() else 60, "HTTP 429")
            if response.status_code == 400:
                raise metastore.DoNotRetry(f"HTTP 400: {response.text}")
            response.raise_for_status()  # any other error is retried with backoff

        # Any process can send and cancel messages.
        for name in ("ann", "bob", "eve", "joe", "kim", "nobody"):
            await texts.put(json={"to": name, "text": "Your order has shipped."})
        reminder = await texts.put(json={"to": "ann", "text": "Please pay."}, delay_s=3600)
        if await texts.cancel(reminder):
            print("cancelled the reminder")

        texts.consume(send, concurrency=10)
        await store.run_until_stopped()


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1]))
