"""How the overview matches the replies with the members."""

import asyncio
from unittest.mock import AsyncMock

from metastore.dashboard.overview import Overview
from metastore.transport.protocol.detailed_status import parse_status
from metastore.transport.tests.protocol.statuses import RAFT_FIELDS


def test_a_member_is_unreachable_if_another_node_has_its_address() -> None:
    members = [{"node_id": 1, "status": "one"}, {"node_id": 2, "status": "two"}]
    own = RAFT_FIELDS | {"node_id": 1, "members": members}
    node_client = AsyncMock(node_id=1, status_address="one")
    node_client.status.return_value = parse_status(own)
    node_client.statuses.return_value = {"one": own, "two": RAFT_FIELDS | {"node_id": 9}}

    overview = asyncio.run(Overview(node_client).read())

    assert overview["nodes"]["2"] == {"error": "node 9 replied instead at two"}
