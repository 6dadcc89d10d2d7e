"""The site: its pages, its navigation, and the check of its links."""

import os
import re
import subprocess
import sys
from pathlib import Path

import metastore.testing
from scripts.support import site_source

ROOT = Path(__file__).resolve().parents[2]


def test_the_site_has_all_pages_and_needs_no_other_host() -> None:
    # With this variable, the script does not install its extra while other tests run.
    environment = {**os.environ, "METASTORE_PYTHON": sys.executable}
    command = [sys.executable, "scripts/docs", "build"]
    done = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    site = ROOT / "build" / "docs" / "site"
    pages = {path: path.read_text("utf-8") for path in site.rglob("*.html")}
    for path, html in pages.items():
        loaded = re.findall(r"<(?:script|img|iframe)[^>]* src=\"?(https?:[^\" >]+)", html)
        loaded += re.findall(r"<link[^>]* href=\"?(https?:[^\" >]+)", html)
        assert loaded == [], path
    reference = pages[site / "docs" / "python" / "reference" / "client" / "index.html"]
    assert "Stores a value under a key." in reference
    assert "Stores a value under a key." in (site / "search.json").read_text("utf-8")


def test_every_page_is_in_the_navigation() -> None:
    navigation = str(site_source.navigation(ROOT))
    pages = [str(path.relative_to(ROOT)) for path in site_source.found(ROOT, site_source.PAGES)]
    assert [page for page in pages if repr(page) not in navigation] == [site_source.LISTING]


def test_lists_have_an_indentation_that_the_site_and_code_hosts_understand() -> None:
    """Python's Markdown ends a list at a paragraph with fewer than four spaces, and adds the next
    item to a paragraph without a blank line between them."""
    for path in site_source.found(ROOT, site_source.PAGES):
        ended = re.search(r"\n\n {1,3}\S.*", path.read_text("utf-8"))
        assert ended is None, f"{path}: {ended[0].strip()!r}: indent it with four spaces"
        joined = re.search(r"\n\n {4}\S.*(?:\n {4}.*)*\n(?:\d+\.|\*) .*", path.read_text("utf-8"))
        assert joined is None, f"{path}: {joined[0].strip()!r}: add a blank line before the item"


def test_the_reference_contains_every_public_name() -> None:
    pages = "\n".join(page.read_text("utf-8") for page in ROOT.glob("docs/python/reference/*.md"))
    described = set(re.findall(r"^::: metastore\.\S*?(\w+)$", pages, re.MULTILINE))
    modules = {"__version__", "aio", "hooks", "members", "ops"}
    assert {*metastore.__all__, *metastore.testing.__all__} - modules - described == set()
