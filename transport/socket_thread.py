"""A thread that serves one or more sockets until `close` is called, and reports its failures.

The thread owns its sockets from its start and closes them at its end. This module does not depend
on the messages.
"""

import threading
from collections import deque
from collections.abc import Callable, Sequence

import zmq

from metastore.transport.sockets import Context, Socket, close_router, inproc_address

type Died = Callable[[BaseException], None]
"""Called once, from the thread, if an exception ends the thread."""


class SocketThread:
    """Calls `serve` in its own thread whenever a socket is readable.

    The thread serves `socket` and the sockets in `also`. `start` starts the thread. `serve` is also
    called when `wait_ms()` milliseconds have passed without a message. If `wait_ms()` returns None,
    there is no such time limit. `finish` is called at the end, before the sockets are closed. All
    these functions run in the new thread.

    One other thread must make all calls to this object. If `leaves_open` is True, that thread must
    close the sockets after this thread has ended.
    """

    def __init__(
        self,
        context: Context,
        socket: Socket,
        name: str,
        serve: Callable[[], None],
        died: Died,
        *,
        wait_ms: Callable[[], int | None] = lambda: None,
        finish: Callable[[], None] = lambda: None,
        also: Sequence[Socket] = (),
        leaves_open: bool = False,
    ) -> None:
        self._sockets = (socket, *also)
        self._leaves_open = leaves_open
        self._serve = serve
        self._died = died
        self._wait_ms = wait_ms
        self._finish = finish
        self._tasks: deque[Callable[[], None] | None] = deque()  # None ends the thread
        endpoint = inproc_address(f"{name}-tasks")
        self._task_receiver = context.socket(zmq.PAIR)
        self._task_receiver.bind(endpoint)
        self._task_sender = context.socket(zmq.PAIR)
        self._task_sender.connect(endpoint)
        self._thread = threading.Thread(target=self._run, name=name, daemon=True)

    def start(self) -> None:
        self._thread.start()

    def call(self, task: Callable[[], None]) -> None:
        """Makes the thread call `task`, which may use the sockets. Does not wait."""
        self._tasks.append(task)
        self._task_sender.send(b"")

    def close(self) -> None:
        """Stops the thread and waits until the thread has ended. Safe to call twice.

        The thread leaves `_task_receiver` open. Otherwise, a thread that ends because of an error
        could close it just before `send`, which then never returns.
        """
        if self._thread.is_alive():
            self._tasks.append(None)
            self._task_sender.send(b"")
            self._thread.join()
        self._task_sender.close(0)
        self._task_receiver.close(0)

    def _run(self) -> None:
        poller = zmq.Poller()
        for socket in self._sockets:
            poller.register(socket, zmq.POLLIN)
        poller.register(self._task_receiver, zmq.POLLIN)
        try:
            try:
                self._serve_until_closed(poller)
            finally:
                self._finish()
                for socket in () if self._leaves_open else self._sockets:
                    close_router(socket)
        except BaseException as error:  # report the thread's death, or the node would look healthy
            self._died(error)

    def _serve_until_closed(self, poller: zmq.Poller) -> None:
        while True:
            if self._task_receiver not in dict(poller.poll(self._wait_ms())):
                self._serve()
                continue
            self._task_receiver.recv()
            task = self._tasks.popleft()
            if task is None:
                return
            task()
