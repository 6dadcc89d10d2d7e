"""A web page of another origin cannot use the server through the browser of a user.

The requests are those that a browser would send. The test client sends the header `Host: x`.
"""

import pytest

from metastore.etcd.tests.web.web_serving import Served, served
from metastore.etcd.web.browsers import BrowserRules
from metastore.transport.protocol.detailed_status import MemberStatus

PUT, KEY = "/v3/kv/put", '{"key":"YQ=="}'
OWN = "http://x"
MEMBERS = [
    MemberStatus(node_id=1, client_urls="http://127.0.0.1:2379,https://a.example.com"),
    MemberStatus(node_id=2),
]


@pytest.mark.parametrize(
    "origin", ["http://evil.example", "http://y", "http://x:81", "null", "http://[", ""]
)
@pytest.mark.parametrize("content_type", ["application/json", "text/plain"])
async def test_a_page_of_another_origin_cannot_write(
    one: Served, origin: str, content_type: str
) -> None:
    """A browser sends requests with `text/plain` without asking the server first."""
    headers = {"Origin": origin, "Content_Type": content_type}
    answer = await one.ask(PUT, KEY, **headers)
    assert answer.status == 403
    assert "cross-origin" in answer.value["message"]
    assert (await one.ask(PUT, b"", "OPTIONS", **headers)).status == 403
    assert one.fakes.seen == []


async def test_the_own_page_and_clients_without_an_origin_can_write(one: Served) -> None:
    assert (await one.ask(PUT, KEY, Origin=OWN)).status == 200
    assert (await one.ask(PUT, KEY)).status == 200


async def test_pages_of_the_other_gateways_can_write_after_the_member_list_is_known() -> None:
    rules = BrowserRules()
    async with served(rules=rules) as one:
        origins = ("http://127.0.0.1:2379", "http://localhost:2379", "https://a.example.com")
        for origin in origins:
            assert (await one.ask(PUT, KEY, Origin=origin)).status == 403
        rules.learn(MEMBERS)
        for origin in origins:
            assert (await one.ask(PUT, KEY, Origin=origin)).status == 200
        for origin in ("http://127.0.0.1:2380", "http://a.example.com", "null"):
            assert (await one.ask(PUT, KEY, Origin=origin)).status == 403


@pytest.mark.parametrize(
    ("host", "is_accepted"),
    [
        ("localhost:2379", True),
        ("127.0.0.1:2379", True),
        ("[::1]:2379", True),
        ("node1:2379", True),
        ("page.localhost:2379", True),
        ("rebound.example:2379", False),
        ("localhost.example", False),
    ],
)
async def test_a_domain_that_points_to_this_machine_cannot_write(
    one: Served, host: str, is_accepted: bool
) -> None:
    """The owner of a domain can change its address to 127.0.0.1 while a page is open."""
    client = await one.connect()
    head = f"POST {PUT} HTTP/1.1\r\nHost: {host}\r\nOrigin: http://{host}\r\n"
    client.send(f"{head}Content-Length: {len(KEY)}\r\n\r\n{KEY}".encode())
    assert ((await client.answer()).status == 200) == is_accepted
    assert len(one.fakes.seen) == is_accepted
