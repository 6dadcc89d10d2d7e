"""Copies the programs of examples/ into the pages. scripts/fix runs this script.

A code host cannot include a file in a page, so the page has a copy. The copy is the block of code
after a comment such as `<!-- examples/flask/shop.py -->`. A test fails if a copy is out of date.
"""

import re
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
BLOCK = re.compile(r"^(<!-- (examples/\S+) -->\n\n```(?:python|yaml)[^\n]*\n).*?^```", re.M | re.S)


def pages() -> list[Path]:
    return sorted(ROOT.glob("docs/**/*.md"))


def with_examples(text: str) -> str:
    """Returns the text of a page with the current programs."""
    return BLOCK.sub(lambda block: f"{block[1]}{(ROOT / block[2]).read_text('utf-8')}```", text)


def main() -> None:
    for page in pages():
        text = page.read_text("utf-8")
        if (current := with_examples(text)) != text:
            page.write_text(current, "utf-8")


if __name__ == "__main__":
    main()
