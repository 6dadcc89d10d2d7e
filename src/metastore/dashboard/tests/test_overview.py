"""The overview draws its conclusions from the replies of the nodes."""

import asyncio
from datetime import UTC, datetime
from unittest.mock import AsyncMock, Mock

import pytest

from metastore.dashboard.overview import Overview
from metastore.etcd.calls import ApiError
from metastore.transport.protocol.detailed_status import parse_status
from metastore.transport.status_socket import UNKNOWN_KEY
from metastore.transport.tests.protocol.statuses import RAFT_FIELDS


def test_a_member_is_unreachable_if_another_node_has_its_address() -> None:
    members = [{"node_id": 1, "status": "one"}, {"node_id": 2, "status": "two"}]
    own = RAFT_FIELDS | {"node_id": 1, "members": members}
    node_client = AsyncMock(node_id=1, status_address="one")
    node_client.status.return_value = parse_status(own)
    node_client.statuses.return_value = {"one": own, "two": RAFT_FIELDS | {"node_id": 9}}

    overview = asyncio.run(Overview(node_client).read())

    assert overview["nodes"]["2"] == {"error": "node 9 replied instead at two"}


REFUSAL = {"error": {"code": UNKNOWN_KEY.code, "message": UNKNOWN_KEY.message}}
SILENCE = {"error": {"code": "no_reply", "message": "no reply"}}


def overview_of(*replies):
    members = [{"node_id": n, "status": str(n)} for n in (1, 2, 3)]
    node_client = AsyncMock(node_id=1, status_address="1")
    node_client.status.return_value = parse_status(RAFT_FIELDS | {"node_id": 1, "members": members})
    node_client.statuses.return_value = dict(zip("123", replies, strict=True))
    return asyncio.run(Overview(node_client).read())


def test_a_token_is_revoked_only_if_every_majority_has_a_node_that_refuses_it() -> None:
    assert "because it lags" in overview_of(SILENCE, SILENCE, REFUSAL)["nodes"]["3"]["error"]
    assert "state" in overview_of(RAFT_FIELDS | {"node_id": 1}, REFUSAL, REFUSAL)["nodes"]["1"]
    with pytest.raises(ApiError, match="revoked"):
        overview_of(SILENCE, REFUSAL, REFUSAL)


def test_the_page_is_not_advised_to_use_an_option_of_the_command_line() -> None:
    (finding,) = overview_of(SILENCE, SILENCE, SILENCE)["findings"]
    assert finding["advice"] == "start them, or check the addresses"


def test_the_wait_for_a_missing_node_does_not_shift_the_start_of_an_outage(monkeypatch) -> None:
    calendar = Mock(**{"now.return_value": datetime(2026, 1, 2, 3, 4, 5, tzinfo=UTC)})
    monkeypatch.setattr("metastore.dashboard.overview.datetime", calendar)
    lost = {"node_id": 1, "state": "pre-candidate", "leader_id": 0, "leaderless_s": 5.0}

    def statuses(*_):
        calendar.now.return_value = datetime(2026, 1, 2, 3, 4, 7, tzinfo=UTC)
        return {"1": RAFT_FIELDS | lost, "2": SILENCE}

    members = [{"node_id": n, "status": str(n)} for n in (1, 2)]
    node_client = AsyncMock(node_id=1, status_address="1")
    node_client.status.return_value = parse_status(RAFT_FIELDS | {"node_id": 1, "members": members})
    node_client.statuses.side_effect = statuses
    assert "03:04:00 UTC (5 s)" in asyncio.run(Overview(node_client).read())["summary"]
