"""The browser and the node that the tests of the page share."""

from collections.abc import Iterator
from typing import TYPE_CHECKING

import pytest

from integration.support.browser import WAIT_MS, Open, running_browser
from metastore.testing import LocalCluster

if TYPE_CHECKING:
    from playwright import sync_api as api


@pytest.fixture(scope="module")
def one_node() -> Iterator[LocalCluster]:
    with LocalCluster(1, etcd=True, settings={"sync": "never"}) as one:
        yield one


@pytest.fixture(scope="module")
def context() -> Iterator[api.BrowserContext]:
    """All pages share it, because a new one is expensive and the page stores nothing."""
    with running_browser() as running:
        shared = running.new_context()
        shared.grant_permissions(["clipboard-read", "clipboard-write"])
        shared.new_page()  # keeps the window open between the tests
        yield shared


@pytest.fixture
def open_page(context: api.BrowserContext) -> Iterator[Open]:
    """Returns a function that opens the dashboard of a server. The test fails if the page throws
    an exception or violates its own security policy."""
    errors: list[str] = []

    def open_(url: str, view: str = "", width: int = 1280, secret: str = "") -> api.Page:
        page = context.new_page()
        page.set_viewport_size({"width": width, "height": 800})
        page.set_default_timeout(WAIT_MS)
        page.on("pageerror", lambda error: errors.append(str(error)))
        page.on("console", lambda message: errors.append(message.text))
        page.goto(f"{url}/dashboard/#{secret}/{view}")
        return page

    yield open_
    for page in context.pages[1:]:
        page.close()
    # The browser itself reports requests that were refused or found no server.
    assert [error for error in errors if not error.startswith("Failed to load resource")] == []
