"""Every link has a target, and every file or test that a page or a comment names exists."""

import ast
import functools
import io
import re
import tokenize
from collections.abc import Iterator
from pathlib import Path

from scripts.support import tidy

ROOT = Path(__file__).resolve().parents[2]
FOLDERS = (
    "deploy",
    "docs",
    "engines",
    "examples",
    "integration",
    "node",
    "scripts",
    "src",
    "transport",
)
FILE = re.compile(r"(?<![\w/.*{}<>-])\w[\w/-]*\.(?:py|md)\b")
# A folder, a script or a module without its ending.
QUOTED_PATH = re.compile(rf"`((?:{'|'.join(FOLDERS)}|cli|client|etcd|testing)/[\w/.-]+)[` ]")


@functools.cache
def files() -> list[Path]:
    below = (path for folder in FOLDERS for path in (ROOT / folder).rglob("*"))
    paths = (path for path in (*ROOT.iterdir(), *below) if path.suffix != ".pyc")
    return [path for path in paths if path.is_file() or path.is_symlink()]


@functools.cache
def known_paths() -> set[str]:
    """Returns the paths of all files and folders, also without leading folders and without .py."""
    known = {"manage.py", "demo.py"}  # created by Django, and by the reader of the README
    for path in files():
        parts = path.relative_to(ROOT).parts
        known |= {"/".join(parts[i:end]) for end in range(len(parts) + 1) for i in range(end)}
    return known | {name.removesuffix(".py") for name in known}


def missing_paths(text: str) -> set[str]:
    cited = FILE.findall(text) + QUOTED_PATH.findall(text)
    return {path.rstrip("/") for path in cited} - known_paths()


def pages() -> Iterator[tuple[Path, str]]:
    """Yields each Markdown file with its text, without the fenced examples."""
    for path in files():
        if path.suffix == ".md":
            yield path, re.sub(r"```.*?```", "", path.read_text("utf-8"), flags=re.DOTALL)


def anchors_of(text: str) -> set[str]:
    """Returns the anchors that GitHub creates for the headings."""
    headings = re.findall(r"^#+ (.*)$", text, re.MULTILINE)
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}


def test_every_link_has_a_target() -> None:
    anchors = {page: anchors_of(text) for page, text in pages()}
    broken = []
    for page, text in pages():
        for link in re.findall(r"\]\((?!https?:|mailto:)([^)\s]+)\)", text):
            path, _, anchor = link.partition("#")
            target = (page.parent / path).resolve() if path else page
            if not target.exists() or (anchor and anchor not in anchors.get(target, {anchor})):
                broken.append(f"{page}: {link}")
    assert not broken, "\n".join(broken)


def test_the_files_and_tests_that_a_page_names_exist() -> None:
    code = "\n".join(f"def {source.path.stem}\n{source.text}" for source in tidy.read_tree())
    tests = set(re.findall(r"def test_(\w+)", code))
    missing = []
    for page, text in pages():
        named = set(re.findall(r"`(?:[\w/]*/)?test_(\w+)`", text))
        if "tests" in page.relative_to(ROOT).parts:  # such pages leave out the prefix
            named |= set(re.findall(r"`(?!test_)((?:[a-z]+_){4,}[a-z]+)`", text))
        missing += [f"{page}: {name}" for name in (named - tests) | missing_paths(text)]
    assert not missing, "\n".join(missing)


def prose_of(source: tidy.Source) -> str:
    """Returns the comments, the docstrings, and the pages that messages name."""
    documented = (ast.Module, ast.ClassDef, ast.FunctionDef, ast.AsyncFunctionDef)
    texts = [ast.get_docstring(one) or "" for one in source.nodes if isinstance(one, documented)]
    tokens = tokenize.generate_tokens(io.StringIO(source.text).readline)
    texts += [token.string for token in tokens if token.type == tokenize.COMMENT]
    return "\n".join(texts + re.findall(r"\bdocs/[\w/-]+\.md", source.text))


def test_the_files_that_code_and_deployment_files_name_exist() -> None:
    # Parsing is slow, so it is done only for files with an unknown path anywhere in their text.
    texts = {str(one.path): prose_of(one) for one in tidy.read_tree() if missing_paths(one.text)}
    texts |= {str(one): one.read_text("utf-8") for one in files() if ROOT / "deploy" in one.parents}
    missing = [f"{path}: {name}" for path, text in texts.items() for name in missing_paths(text)]
    assert not missing, "\n".join(missing)
