"""TCP relays that can delay data like a long link, or refuse connections like a firewall."""

import asyncio
import socket
import threading
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field


@dataclass
class Relay:
    """A relay from `port` to `target_port`. A test can change the last two fields at any time."""

    port: int
    target_port: int
    writers: list[asyncio.StreamWriter] = field(default_factory=list)
    delay_s: float = 0.0  # in each direction
    is_closed: bool = False

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(OSError, asyncio.CancelledError):
            await asyncio.sleep(2 * self.delay_s)  # the handshake of TCP
            if not self.is_closed:
                far_reader, far_writer = await asyncio.open_connection(
                    "127.0.0.1", self.target_port
                )
                await asyncio.gather(self._copy(reader, far_writer), self._copy(far_reader, writer))
        writer.close()

    async def _copy(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        def later(action: Callable[[], object]) -> None:
            asyncio.get_running_loop().call_later(self.delay_s, action)

        self.writers.append(writer)
        with suppress(OSError):
            while data := await reader.read(1 << 16):
                later(lambda data=data: writer.is_closing() or writer.write(data))
        self.writers.remove(writer)
        later(writer.close)


class Relays:
    """Runs relays on one thread until `close`."""

    def __init__(self) -> None:
        self._loop = asyncio.new_event_loop()
        self._servers: list[asyncio.Server] = []
        self._relays: list[Relay] = []
        self._stopping = asyncio.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def add(self, target_port: int) -> Relay:
        listener = socket.create_server(("127.0.0.1", 0))
        relay = Relay(listener.getsockname()[1], target_port)
        starting = asyncio.start_server(relay.serve, sock=listener)
        self._servers.append(asyncio.run_coroutine_threadsafe(starting, self._loop).result())
        self._relays.append(relay)
        return relay

    def block(self, relay: Relay) -> None:
        """Ends the connections of a relay, and all later ones."""
        relay.is_closed = True
        self._loop.call_soon_threadsafe(lambda: [writer.close() for writer in relay.writers])

    def close(self) -> None:
        for relay in self._relays:
            self.block(relay)
        self._loop.call_soon_threadsafe(self._stopping.set)
        self._thread.join()

    def _run(self) -> None:
        with asyncio.Runner(loop_factory=lambda: self._loop) as runner:
            runner.run(self._stopping.wait())
            for server in self._servers:
                server.close()
