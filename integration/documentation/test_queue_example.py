"""The program in examples/queues, which calls an HTTP API."""

import asyncio
import os
import signal
import socket
import sys
from collections import Counter

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from integration import ROOT
from integration.support.opened_folders import Programs
from metastore import Client
from metastore.testing.waiting import eventually


class Api:
    """Answers nothing before three calls overlap, and the first call for bob with HTTP 429."""

    def __init__(self, store: Client) -> None:
        self.calls = Counter[str]()
        self.taken_count = 0  # when the calls overlap
        self._store = store
        self._is_busy = asyncio.Event()

    async def answer(self, request: web.BaseRequest) -> web.Response:
        name = (await request.json())["to"]
        self.calls[name] += 1
        if self.calls.total() == 3:
            self.taken_count = (await asyncio.to_thread(self._store.activity)).queues[0].taken_count
            self._is_busy.set()
        await self._is_busy.wait()
        if name == "nobody":
            return web.Response(status=400, text="unknown recipient")
        if name == "bob" and self.calls[name] == 1:
            return web.Response(status=429, headers={"Retry-After": "1"})
        return web.Response()


def test_the_example_limits_retries_gives_up_and_cancels(programs: Programs) -> None:
    async def run() -> str:
        async with RawTestServer(api.answer) as server:
            script, url = ROOT / "examples/queues/send_texts.py", server.make_url("/")
            variables = os.environ | {"no_proxy": "*"}
            process = programs.start_command([sys.executable, str(script), str(url)], variables)
            await asyncio.to_thread(eventually, "all texts are settled", is_settled, 60)
            process.terminate()
            return (await asyncio.to_thread(process.communicate, timeout=60))[0]

    def is_settled() -> bool:
        return api.calls.total() > 0 and texts.count() == 0

    store = programs.open()
    api, texts = Api(store), store.queue("texts")
    assert asyncio.run(run()) == "cancelled the reminder\n"
    assert [(letter.json()["to"], letter.reason) for letter in texts.dead_letters()] == [
        ("nobody", "DoNotRetry: HTTP 400: unknown recipient")
    ]
    assert api.calls == {"ann": 1, "bob": 2, "eve": 1, "joe": 1, "kim": 1, "nobody": 1}
    assert api.taken_count == 3


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM], ids=["SIGINT", "SIGTERM"])
def test_a_signal_lets_the_running_calls_of_the_example_finish(
    programs: Programs, number: int
) -> None:
    code = (ROOT / "examples/queues/send_texts.py").read_text("utf-8")
    store = programs.open()
    with socket.create_server(("127.0.0.1", 0)) as api:
        api.settimeout(60)
        url = f"http://127.0.0.1:{api.getsockname()[1]}/"
        variables = os.environ | {"no_proxy": "*"}
        process = programs.start_command([sys.executable, "-c", code, url], variables)
        calls = [api.accept()[0] for _ in range(3)]
        process.send_signal(number)
        eventually("the consumer stops", lambda: not store.activity().queues[0].consumers)
        for call in calls:
            call.sendall(b"HTTP/1.1 204 No Content\r\n\r\n")
        process.communicate(timeout=60)
        for call in calls:
            call.close()
    assert [message.attempts for message in store.queue("texts").messages("ready")] == [0] * 3
