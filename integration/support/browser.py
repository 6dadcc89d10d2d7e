"""A real browser without a window, for tests of the dashboard."""

import os
import shutil
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

NAMES = ("chromium", "chromium-browser", "google-chrome")
NO_GPU = ("--disable-gpu", "--disable-software-rasterizer")  # an emulated one is slow
CHROMIUM = next(filter(None, map(shutil.which, NAMES)), None)
WAIT_MS = 45_000

type Open = Callable[..., Any]  # the fixture `open_page`, which returns a Page of Playwright


@contextmanager
def running_browser() -> Iterator[Any]:
    """Starts Chromium, which must be installed, and returns a Browser of Playwright."""
    from playwright.sync_api import sync_playwright

    # Chromium refuses to run as root with its sandbox.
    options = ["--disable-background-networking", *(["--no-sandbox"] if os.getuid() == 0 else [])]
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=CHROMIUM, args=[*options, *NO_GPU])
        yield browser
        browser.close()


def sign_in(page: Any, user: str, password: str) -> None:
    page.get_by_label("User").fill(user)
    page.get_by_label("Password or token").fill(password)
    page.get_by_role("button", name="Sign in").click()
