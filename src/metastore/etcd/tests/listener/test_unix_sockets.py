"""The gateway on Unix sockets."""

import socket
from pathlib import Path

import aiohttp
import grpc
import pytest
from aiohttp import web

from integration.support.certificates import Authority
from metastore.base.tls import TlsFiles
from metastore.etcd.listener import Listener
from metastore.etcd.tests.grpc.grpc_serving import served
from metastore.etcd.tests.listener.fronting import ask_put, secure_channel
from metastore.transport.addresses import check_listening
from metastore.transport.errors import ListenFailed


async def hello(_: web.BaseRequest) -> web.Response:
    return web.Response(text="hello")


async def test_grpc_and_http_are_served_in_place_of_the_socket_of_a_killed_gateway(
    authority: Authority, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    cert_file, key_file = authority.issue(tmp_path, "server")
    urls = ["unix://localhost:2379", f"unixs://{tmp_path}/tls"]
    with socket.socket(socket.AF_UNIX) as stale:
        stale.bind("localhost:2379")
    async with served() as (_, server, _):
        tls = TlsFiles(cert_file=cert_file, key_file=key_file)
        front = Listener(urls, web.Server(hello), server.make_protocol, tls=tls)
        await front.start()
        assert front.urls == urls
        with pytest.raises(OSError, match="in use"):
            await Listener(urls[:1], web.Server(hello), server.make_protocol).start()
        async with (
            grpc.aio.insecure_channel("unix:localhost:2379") as plain,
            secure_channel(f"unix:{tmp_path}/tls", authority.file, name="localhost") as secure,
            aiohttp.ClientSession(connector=aiohttp.UnixConnector("localhost:2379")) as session,
        ):
            assert (await ask_put(plain, b"a"), await ask_put(secure, b"ab")) == (1, 2)
            assert await (await session.get("http://x/")).text() == "hello"
            assert not any(one.has_vanished() for one in front._connections)
        await front.close()
    assert not (tmp_path / "localhost:2379").exists()


@pytest.mark.parametrize("name", ["file", "missing/socket", "long" * 50])
def test_a_path_that_cannot_become_a_socket_is_refused(tmp_path: Path, name: str) -> None:
    (tmp_path / "file").write_text("kept")
    with pytest.raises(ListenFailed):
        check_listening(f"unix://{tmp_path}/{name}")
    assert (tmp_path / "file").read_text() == "kept"
