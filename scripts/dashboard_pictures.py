#!/usr/bin/env python3
"""Kills the leader of a real cluster, and saves pictures of the dashboard. Needs Chromium.

python3 scripts/dashboard_pictures.py               writes the pictures that docs/guide shows
python3 scripts/dashboard_pictures.py --all DIR     writes every screen at two widths, for a review
"""

import argparse
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import environment

GUIDE = environment.ROOT / "docs" / "guide"
# Width and height in pixels, and the colour scheme.
DEVICES = {"desktop": (1100, 760, "light"), "phone": (390, 760, "dark")}
IN_THE_GUIDE = {("failover", "desktop"), ("keys", "desktop")}
PLOTTED_MS = 4_000  # the plots get one value per second
KEYS = {
    "config/port": ("80", "8080"),
    "config/features": ('{"search": true}', '{"search": true, "export": false}'),
    "workers/host-a": ("10.0.0.1:80",),
    "workers/host-b": ("10.0.0.2:80",),
}


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--all", type=Path, metavar="DIR", help="the folder for all screens")
    folder = parser.parse_args().all
    environment.enter(extras=("dev",))
    sys.path.append(str(environment.ROOT / "integration" / "support"))
    from operator_tools.browser import CHROMIUM, running_browser

    from metastore.testing import LocalCluster

    if CHROMIUM is None:
        parser.error("there is no Chromium; install it, for example with `apt install chromium`")
    with LocalCluster(etcd=True) as cluster, running_browser() as browser:
        pages = {
            device: browser.new_page(
                viewport={"width": width, "height": height}, color_scheme=scheme
            )
            for device, (width, height, scheme) in DEVICES.items()
        }
        for screen in screens(cluster, list(pages.values())):
            for device, page in pages.items():
                if folder is not None:
                    page.screenshot(path=folder / f"{screen}-{device}.png", full_page=True)
                elif (screen, device) in IN_THE_GUIDE:
                    page.screenshot(path=GUIDE / f"dashboard-{screen}.png")
    return 0


def screens(cluster: Any, pages: list[Any]) -> Iterator[str]:
    """Yields the name of each screen while all pages show it."""

    def wait_for(headline: str) -> None:
        for page in pages:
            page.locator("#headline").filter(has_text=headline).wait_for()
        pages[0].wait_for_timeout(PLOTTED_MS)

    with cluster.client() as client:
        for key, values in KEYS.items():
            for value in values:
                client.put(key, value)
    first = cluster.leader()
    serving, last = cluster.others(first)
    for page in pages:
        page.goto(f"{cluster.etcd_endpoints[serving - 1]}/dashboard/")
    wait_for("All 3 nodes run.")
    yield "healthy"
    for page in pages:
        page.click("#show-keys")
        page.get_by_text("config/features").click()
        page.get_by_text('"export"').last.wait_for()
    yield "keys"
    for page in pages:
        page.click("#show-cluster")
    cluster.kill(first)
    wait_for("has taken over")
    yield "failover"
    cluster.kill(last)
    wait_for("Writes wait until")
    yield "no-majority"


if __name__ == "__main__":
    raise SystemExit(main())
