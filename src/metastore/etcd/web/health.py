"""The version, health and metrics endpoints. They never expose keys or values.

The responses match etcd 3.5.21. `/livez` and `/readyz` follow the Kubernetes conventions.
"""

import asyncio
from collections.abc import Awaitable, Callable

from aiohttp import web

from metastore.base.etcd_options import STATUS_HEADER, cluster_version_of
from metastore.etcd.calls import ApiError
from metastore.etcd.limits import CHECK_S
from metastore.etcd.metrics import Metrics
from metastore.etcd.node_client import NodeClient
from metastore.etcd.web.http_server import HEADERS, json_bytes, json_response, plain
from metastore.health.statuses import is_on
from metastore.health.verdict import ALL_ALARMS, why_not_alive, why_unhealthy
from metastore.metrics.node_metrics import CONTENT_TYPE
from metastore.transport.protocol.detailed_status import DetailedStatus
from metastore.transport.protocol.operations import Alarm
from metastore.transport.protocol.schema import range_

PROBED_KEY = b"health"

type Check = Callable[[], Awaitable[str]]  # returns the reason for a failure, or "" for success
type Page = Callable[[web.BaseRequest], Awaitable[web.StreamResponse]]


class HealthPages:
    """The handlers of GET requests."""

    def __init__(self, node_client: NodeClient, metrics: Metrics) -> None:
        self._node_client = node_client
        self._metrics = metrics
        # The name is that of etcd. A real read can fail for reasons that no restart ends.
        self._livez: dict[str, Check] = {
            "serializable_read": lambda: self._by_status(why_not_alive)
        }
        self._readyz: dict[str, Check] = {
            "data_corruption": self._no_corruption,
            "serializable_read": self._local_read,
            "linearizable_read": self._serves_clients,
            "non_learner": self._non_learner,
        }

    def pages(self) -> dict[str, Page]:
        """Returns the handlers by path."""
        pages: dict[str, Page] = {"/version": self.version, "/health": self.health}
        for root, checks in (("/livez", self._livez), ("/readyz", self._readyz)):
            pages[root] = _page_of(checks)
            for name, check in checks.items():
                pages[f"{root}/{name}"] = _page_of({name: check})
        return pages

    async def version(self, request: web.BaseRequest) -> web.StreamResponse:
        version = self._metrics.version
        response = json_response(
            {"etcdserver": version, "etcdcluster": cluster_version_of(version)}
        )
        response.headers[STATUS_HEADER] = self._node_client.status_address
        return response

    async def health(self, request: web.BaseRequest) -> web.StreamResponse:
        """Returns the health of the node or the cluster. `?serializable=true` checks only this
        node. `?exclude=NOSPACE` ignores this alarm. The body is JSON with the content type of plain
        text, as in etcd."""
        reason = await self._why_unhealthy(request)
        self._metrics.health_counts[not reason] += 1
        text = json_bytes({"health": "false" if reason else "true", "reason": reason}).decode()
        if reason:
            return plain(text + "\n", 503)
        return web.Response(text=text, headers=HEADERS, content_type="text/plain")

    async def metrics(self, request: web.BaseRequest) -> web.StreamResponse:
        try:
            status = await self._node_client.current_status(CHECK_S)
        except ApiError:
            status = None
        headers = {**HEADERS, "Content-Type": CONTENT_TYPE}
        return web.Response(body=self._metrics.text(status), headers=headers)

    async def _why_unhealthy(self, request: web.BaseRequest) -> str:
        excluded = request.query.getall("exclude", [])
        is_local = request.query.get("serializable") == "true"
        try:
            status = await self._node_client.status(CHECK_S)
        except ApiError as error:
            return f"RANGE ERROR:{error.message}"
        if reason := why_unhealthy(status, excluded, is_local=is_local):
            return reason
        reason = await (self._local_read() if is_local else self._linearizable_read())
        return f"RANGE ERROR:{reason}" if reason else ""

    # Checks

    async def _local_read(self) -> str:
        return await self._read(self._node_client.execute_on_own_node)

    async def _linearizable_read(self) -> str:
        return await self._read(self._node_client.execute_unchecked)

    async def _serves_clients(self) -> str:
        """A read also succeeds while no write commits, so the rules must agree."""
        reason = await self._by_status(lambda status: why_unhealthy(status, ALL_ALARMS))
        return reason or await self._linearizable_read()

    async def _read(self, execute: Callable[..., Awaitable[object]]) -> str:
        try:
            await execute(range_(PROBED_KEY), timeout_s=CHECK_S)
        except ApiError as error:
            return error.message
        return ""

    async def _no_corruption(self) -> str:
        return await self._by_status(
            lambda status: "alarm activated: CORRUPT" if is_on(Alarm.CORRUPT, status) else ""
        )

    async def _non_learner(self) -> str:
        return await self._by_status(
            lambda status: (
                "not supported for learner"
                if status.node_id in status.configuration.learners
                else ""
            )
        )

    async def _by_status(self, judge: Callable[[DetailedStatus], str]) -> str:
        try:
            return judge(await self._node_client.status(CHECK_S))
        except ApiError as error:
            return error.message


def _page_of(checks: dict[str, Check]) -> Page:
    """Returns the page for some checks. `?verbose` lists the checks, and `?exclude=name` skips one.
    After a failure, the page always lists the reasons."""

    async def page(request: web.BaseRequest) -> web.StreamResponse:
        excluded = request.query.getall("exclude", [])
        names = [name for name in checks if name not in excluded]
        # At the same time, because each check waits for its whole time limit if the node hangs.
        reasons = await asyncio.gather(*(checks[name]() for name in names))
        lines = "".join(
            f"[-]{name} failed: {reason}\n" if reason else f"[+]{name} ok\n"
            for name, reason in zip(names, reasons, strict=True)
        )
        if any(reasons):
            return plain(lines + "\n", 503)
        return plain((lines if "verbose" in request.query else "") + "ok\n")

    return page
