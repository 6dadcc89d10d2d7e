"""Every link in the documents has a target, and every test that they name exists."""

import functools
import re
from pathlib import Path

import pytest
import tidy

ROOT = Path(__file__).resolve().parents[2]
PATTERNS = ("*.md", "docs/**/*.md", "integration/*.md", "node/**/*.md")
PAGES = [page for pattern in PATTERNS for page in sorted(ROOT.glob(pattern))]


def anchors_of(page: Path) -> set[str]:
    """Returns the anchors that GitHub creates for the headings."""
    headings = re.findall(r"^#+ (.*)$", page.read_text(), re.MULTILINE)
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_the_links_of_a_page_have_a_target(page: Path) -> None:
    for link in re.findall(r"\]\((?!https?:|mailto:)([^)\s]+)\)", page.read_text()):
        path, _, anchor = link.partition("#")
        target = page.parent / path if path else page
        assert target.exists(), link
        if anchor and target.suffix == ".md":
            assert anchor in anchors_of(target), link


@functools.cache
def names_of_tests() -> set[str]:
    """Returns the names of the test functions and test modules, without the prefix `test_`."""
    text = "\n".join(f"def {source.path.stem}\n{source.text}" for source in tidy.read_tree())
    return set(re.findall(r"def test_(\w+)", text))


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_the_tests_that_a_page_names_exist(page: Path) -> None:
    text = page.read_text()
    prose = re.sub(r"```.*?```", "", text, flags=re.DOTALL)
    named = set(re.findall(r"`(?:[\w/]*/)?test_(\w+)(?:\.py)?`", prose))
    if page.parent.name == "tests":  # such pages leave out the prefix
        named |= set(re.findall(r"`(?!test_)((?:[a-z]+_){4,}[a-z]+)`", prose))
    assert not named - names_of_tests()
