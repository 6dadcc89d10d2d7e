"""A view that cannot be read names the real cause."""

import asyncio
from importlib.resources import files
from unittest.mock import AsyncMock, Mock

import pytest

from metastore.dashboard.contents import ANY_USER
from metastore.dashboard.page_server import NEEDS_LEADER, PageServer
from metastore.etcd.calls import ApiError, Caller, Status
from metastore.etcd.failures import TIMED_OUT
from metastore.etcd.web.browsers import BrowserRules
from metastore.transport.protocol.envelope import ReadLevel


@pytest.mark.parametrize(("is_running", "cause"), [(True, NEEDS_LEADER), (False, TIMED_OUT)])
def test_a_node_without_a_leader_is_not_called_unreachable(is_running, cause):
    async def execute(_, operation, level=ReadLevel.LINEARIZABLE, **__):
        if is_running and (operation, level) == (ANY_USER, ReadLevel.LOCAL):
            return Mock(revision=1)
        raise ApiError(Status.UNAVAILABLE, TIMED_OUT)

    server = PageServer(AsyncMock(execute=execute, token_user=""), BrowserRules())
    with pytest.raises(ApiError) as raised:
        asyncio.run(server._read_jobs(Caller(), {}))
    assert raised.value.message == cause


def test_the_page_knows_the_text_for_a_missing_leader():
    script = files("metastore.dashboard").joinpath("page/gateway.js").read_text()
    assert NEEDS_LEADER.removeprefix("metastore: ") in script
