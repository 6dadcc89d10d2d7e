"""The two build steps that pyproject.toml cannot declare."""

import re
from pathlib import Path

from setuptools import setup

ROOT = Path(__file__).resolve().parent
LINKED_PACKAGES = ("engines", "node", "transport")
END_OF_DESCRIPTION = "<!-- The description on PyPI ends here; see setup.py. -->"
DOCUMENTATION = """\
MetaStore runs on Linux and macOS. Its source distribution contains the documentation (`docs/`),
the deployment files (`deploy/`) and the changelog.
"""


def restore_links() -> None:
    """Recreates the symbolic links in src/metastore. Installers unpack the links of a ZIP archive
    as text files, and setuptools would then silently omit the packages."""
    for name in LINKED_PACKAGES:
        link = ROOT / "src" / "metastore" / name
        if link.is_dir():  # an intact link, or the copy in a source distribution
            continue
        if not (ROOT / name).is_dir():
            raise SystemExit(f"{ROOT / name} is missing; build from a complete source tree")
        link.unlink(missing_ok=True)
        link.symlink_to(f"../../{name}")


def description() -> str:
    """Returns the introduction of the README. Relative links become plain text, because PyPI cannot
    resolve them."""
    readme = (ROOT / "README.md").read_text("utf-8")
    introduction = readme[: readme.index(END_OF_DESCRIPTION)]
    return re.sub(r"\[([^\]]+)\]\((?!https?://)[^)]+\)", r"\1", introduction) + DOCUMENTATION


restore_links()
setup(long_description=description(), long_description_content_type="text/markdown")
