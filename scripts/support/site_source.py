"""Prepares the Markdown files of the repository for the site generator Zensical.

The files have the links that work on a code host, so the site keeps their folders: the README is
the home page, and docs/python/tutorial.md becomes docs/python/tutorial/. Two things are added. A
link to a source file becomes plain text, because the site contains only pages and pictures. The
navigation follows the lists in docs/README.md, so a new page needs an entry only there.
"""

import json
import os
import re
import shutil
from collections.abc import Iterator, Mapping
from pathlib import Path

PAGES = (
    "README.md",
    "CONTRIBUTING.md",
    "SECURITY.md",
    "CHANGELOG.md",
    "docs/**/*.md",
    "deploy/**/*.md",
    "examples/**/*.md",
    "integration/README.md",
)
PICTURES = ("docs/**/*.svg", "docs/**/*.png")
LISTING = "docs/README.md"
_LINK = re.compile(r"(?<!!)\[([^\]]+)\]\((?!https?:|mailto:|#)([^)#\s]+)[^)\s]*\)")
_ENTRY = re.compile(r"^\* \[([^\]]+)\]\(([^)#\s]+)\)", re.MULTILINE)

type Entries = Mapping[str, str | Entries]  # title -> path of the page, or the entries below it


def write(root: Path, folder: Path) -> None:
    """Writes the settings and the pages of the site to `folder`. Files that are up to date are not
    touched, so that the preview loads only changed pages again."""
    wanted = {folder / "zensical.toml": _settings(root).encode()}
    on_site = {*found(root, PAGES), *found(root, PICTURES)}
    for path in on_site:
        content = _page(path, on_site).encode() if path.suffix == ".md" else path.read_bytes()
        wanted[folder / "pages" / path.relative_to(root)] = content
    for path in [path for path in folder.glob("pages/**/*") if path.is_file()]:
        if path not in wanted:
            path.unlink()
    for path, content in wanted.items():
        if not path.is_file() or path.read_bytes() != content:
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(content)


def clear(folder: Path) -> None:
    shutil.rmtree(folder, ignore_errors=True)


def _page(path: Path, on_site: set[Path]) -> str:
    """Returns the text of a page. A link to an existing file that is not part of the site becomes
    its text. Links without a target stay, and the generator reports them."""

    def changed(link: re.Match[str]) -> str:
        target = Path(os.path.normpath(path.parent / link[2]))
        return link[1] if target.exists() and target not in on_site else link[0]

    return _LINK.sub(changed, path.read_text("utf-8"))


def navigation(root: Path) -> Entries:
    """Returns one group of pages for each heading of docs/README.md. The README of a folder below
    docs/ brings the pages of its own list along."""
    sections = (root / LISTING).read_text("utf-8").split("\n## ")[1:]
    return {text.partition("\n")[0]: _entries(root, root / LISTING, text) for text in sections}


def _entries(root: Path, listing: Path, text: str) -> dict[str, str | Entries]:
    found: dict[str, str | Entries] = {}
    for title, link in _ENTRY.findall(text):
        target = Path(os.path.normpath(listing.parent / link))
        path = str(target.relative_to(root))
        below = {}
        if target.name == "README.md" and listing.parent in target.parent.parents:
            below = _entries(root, target, target.read_text("utf-8"))
        found[title] = {title: path, **below} if below else path
    return found


def _settings(root: Path) -> str:
    """Returns docs/zensical.toml with the navigation."""
    text = (root / "docs" / "zensical.toml").read_text("utf-8")
    return text.replace("[project]\n", f"[project]\nnav = {_toml(navigation(root))}\n", 1)


def _toml(entries: Entries) -> str:
    """Returns the entries as a TOML array. Uses JSON strings, which are also valid in TOML."""
    parts = (
        f"{{ {json.dumps(title)} = {json.dumps(e) if isinstance(e, str) else _toml(e)} }}"
        for title, e in entries.items()
    )
    return f"[{', '.join(parts)}]"


def found(root: Path, patterns: tuple[str, ...]) -> Iterator[Path]:
    for pattern in patterns:
        yield from sorted(root.glob(pattern))
