"""Splits a line into words as `shlex.split` does, which takes quadratic time for a long word."""

import re
from collections.abc import Iterator

_PIECE = re.compile(
    r"""(?P<space>[ \t\r\n]+)
      | (?P<plain>[^ \t\r\n'"\\]+)
      | \\(?P<escaped>.)
      | '(?P<single>[^']*)'
      | "(?P<double>(?:[^"\\]++|\\.)*+)"
      | (?P<unfinished>.)""",
    re.VERBOSE | re.DOTALL,
)


def split_words(text: str) -> Iterator[str]:
    """Yields the words. Raises ValueError for an unfinished quotation or escape."""
    pieces: list[str] = []
    for found in _PIECE.finditer(text):
        match kind := found.lastgroup or "":
            case "unfinished":
                is_escape = found[0] == "\\"
                raise ValueError("No escaped character" if is_escape else "No closing quotation")
            case "space":
                if pieces:
                    yield "".join(pieces)
                pieces = []
            case "double":
                pieces.append(re.sub(r'\\(["\\])', r"\1", found[kind]))
            case _:
                pieces.append(found[kind])
    if pieces:
        yield "".join(pieces)
