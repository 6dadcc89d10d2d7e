"""The client of a cluster: one object for all calls and for any number of threads.

Users start here. Every call waits for its result for at most `timeout_s` seconds. The module
errors.py explains the errors, and routing.py decides which requests are sent again. The calls are
defined in calls/key_calls.py and coordination.py, and those of `admin` in calls/admin.py.
"""

import os
import threading
import time
from collections.abc import Sequence

import zmq

from metastore.client.admin import Admin
from metastore.client.arguments import check_default_timeout
from metastore.client.connections.connection import PendingRequest
from metastore.client.connections.discovery import Discovery
from metastore.client.connections.driver import Driver
from metastore.client.connections.routing import HEADER_BYTES_MAX
from metastore.client.coordination import BlockingSteps, Coordination
from metastore.client.errors import InvalidRequest
from metastore.client.jobs.periodic import stop_jobs
from metastore.client.leases.background import BackgroundEnvironment
from metastore.client.leases.keeper import RELEASE_S, Keeper, in_use_except_by
from metastore.client.pipeline import WINDOW_COUNT, Pipeline
from metastore.client.system_environment import SystemEnvironment
from metastore.client.target import Target, find_target
from metastore.transport.protocol import schema
from metastore.transport.protocol.envelope import ReadLevel

TIMEOUT_S = 5.0
# Each request has room for a session header, which counts as one operation.
OPERATIONS_MAX = schema.OPERATIONS_MAX - 1
REQUEST_BYTES_MAX = schema.REQUEST_BYTES_MAX - HEADER_BYTES_MAX


class Client(Coordination):
    """A client of one cluster. One address is enough, because the nodes report the addresses of the
    other nodes.

    endpoints: addresses of nodes (HOST or HOST:PORT, as in `members`) in order of preference, as a
        sequence or as one string with commas. If None, the client uses METASTORE_ENDPOINTS or, if
        this variable is not set, 127.0.0.1:7001.
    timeout_s: the time limit of a call in seconds, unless the call has its own. Default: 5.
    is_pinned: connects only to the given endpoints. Default: False.
    use_sessions: numbers the writes. The client can then send a write without a reply again until
        its time limit, and the cluster applies the write once. If False, a write without a reply
        raises OutcomeUnknown. Default: True.
    secret_file: the file with the secret of the cluster, which makes this client the administrator
        (docs/operations/keys.md). The secret replaces the token of a URL. The file is read again
        for each connection. If the endpoints come from METASTORE_ENDPOINTS or are the default, the
        default is METASTORE_SECRET_FILE.
    context: a ZeroMQ context to share. If None, the client uses the global context of the process.
    environment: replaces sockets, clock and threads in a simulation. If None, the client uses the
        real ones.

    Raises InvalidRequest if an endpoint, the URL or the secret file is invalid. Raises
    Unavailable if the process has too few file descriptors left. The client sends nothing before
    the first call.

    Every call can raise these errors:

    InvalidRequest: an argument is wrong.
    Unavailable: no node served the request in time. Nothing was changed.
    OutcomeUnknown: no reply to a write arrived in time. The write may have been applied.
    RequestRefused: the current state of the cluster does not allow the request.
    ClientClosed: the client was closed before the call.
    """

    def __init__(
        self,
        endpoints: str | Sequence[str] | Target | None = None,
        *,
        timeout_s: float = TIMEOUT_S,
        is_pinned: bool = False,
        use_sessions: bool = True,
        secret_file: str | os.PathLike[str] | None = None,
        context: "zmq.Context[zmq.Socket[bytes]] | None" = None,
        environment: BackgroundEnvironment | None = None,
    ) -> None:
        check_default_timeout(timeout_s)
        self._timeout_s = timeout_s
        self._use_sessions = use_sessions
        self._environment = environment = environment or SystemEnvironment(context)
        target = find_target(endpoints, secret_file)
        self._security = target.security
        self._discovery = Discovery(target.endpoints, is_pinned)
        self._driver = Driver(self._environment, self._discovery, self._security)
        self._keeper = Keeper(self._driver, environment, timeout_s)

    @property
    def admin(self) -> Admin:
        """The administration of the cluster: status, members, tokens, compaction and alarms."""
        return Admin(BlockingSteps(self))

    def pipeline(self, *, window: int = WINDOW_COUNT, timeout_s: float | None = None) -> Pipeline:
        """Returns a pipeline, which sends requests without waiting for each reply. The end of its
        `with` block waits for all replies.

        window: the maximum number of requests in flight. Default: 512.
        timeout_s: the time limit of each request in seconds. The limit starts when fewer than
            `window` requests are in flight. If None, the limit of the client applies.

        Raises InvalidRequest if `window` is less than 1.
        """

        def make_call(operations: Sequence[schema.Operation], level: ReadLevel) -> PendingRequest:
            return self._make_call(operations, timeout_s, level)

        return Pipeline(self._driver, make_call, window, self._namespace)

    def close(self, timeout_s: float | None = None) -> None:
        """Releases the locks, leaderships, jobs, registrations and renewed leases of this client,
        and closes its connections. A normal end of the program does the same.

        First stops the jobs of `every`, and waits at most `timeout_s` seconds (None: 30) for their
        runs. Then sets `lost` for the work of `lead`, and waits at most `timeout_s` seconds until
        it has returned. What is still in use is not released, and ends by its time to live. In use
        is whatever a `with` block or another thread holds.

        Running calls end with Unavailable or, if a write was already sent, with OutcomeUnknown.
        Emits a ResourceWarning if requests of a pipeline are among them. Any thread and any signal
        handler can call this method. If it has interrupted this client or the work of `lead`, it
        returns at once, and the client is closed in the background.

        In a namespace, `close` does nothing, because other code may use the same connections.
        """
        if self._origin is not None:
            return
        limit_s, thread = self._limit(timeout_s), threading.current_thread()
        keeper, driver = self._keeper, self._driver
        if not driver.is_interrupted():
            for pause_s in stop_jobs(keeper, timeout_s):
                time.sleep(pause_s)
        if driver.is_interrupted() or keeper.has_work_of(thread):
            if keeper.close(in_use_except_by(None), limit_s, driver.close) is not None:
                return
        elif (closed := keeper.close(in_use_except_by(thread), limit_s)) is not None:
            closed.wait(limit_s + 2 * RELEASE_S)
        driver.close()

    def __enter__(self) -> "Client":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _perform(
        self,
        operations: Sequence[schema.Operation],
        timeout_s: float | None = None,
        level: ReadLevel = ReadLevel.LINEARIZABLE,
    ) -> PendingRequest:
        call = self._make_call(operations, timeout_s, level)
        self._driver.submit([call])
        self._driver.wait_for_end(call)
        return call

    def _make_call(
        self, operations: Sequence[schema.Operation], timeout_s: float | None, level: ReadLevel
    ) -> PendingRequest:
        deadline = self._driver.now() + self._limit(timeout_s)
        return make_call(operations, deadline, level, use_sessions=self._use_sessions)


def make_call(
    operations: Sequence[schema.Operation],
    deadline: float,
    level: ReadLevel,
    *,
    use_sessions: bool,
) -> PendingRequest:
    """Returns the call for one request. `deadline` is in seconds of the driver's `now()`. Raises
    InvalidRequest if the request has no operations, too many operations or too many bytes."""
    if not operations:
        raise InvalidRequest("a request needs at least one operation")
    if len(operations) > OPERATIONS_MAX:
        raise InvalidRequest(f"{len(operations)} operations are too many; at most {OPERATIONS_MAX}")
    call = PendingRequest(operations, level, deadline, use_sessions=use_sessions)
    if len(call.request) > REQUEST_BYTES_MAX:
        text = f"the request has {len(call.request)} bytes, and at most {REQUEST_BYTES_MAX} are "
        raise InvalidRequest(text + "allowed; store a large value in several keys")
    return call
