"""Splits a line into words as `shlex.split` does, which takes quadratic time for a long word.

Unlike a shell, it keeps the quotes of JSON, and the backslashes of a path or a regular expression.
No tool that quotes for a shell produces such words.
"""

import re
from collections.abc import Iterator

_PIECE = re.compile(
    r"""(?P<space>[ \t\r\n]+)
      | (?P<plain>[^ \t\r\n'"\\]+|\\\w)
      | \\(?P<escaped>.)
      | '(?P<single>[^']*)'
      | "(?P<double>(?:[^"\\]++|\\.)*+)"
      | (?P<unfinished>.)""",
    re.VERBOSE | re.DOTALL,
)
_WORD_AS_TYPED = re.compile(
    r"""(?P<plain>
        # It is in braces or brackets, and has backslashes only inside quotes.
        [{\[] (?:[^ \t\r\n'"\\]++ | '[^']*+' | "(?:[^"\\]++|\\.)*+")*+ (?<=[}\]])
        # It has no quotes, and a backslash before a letter, a digit or an underscore.
        | (?:[^ \t\r\n'"\\]++ | \\[^ \t\r\n'"\w])*+ \\\w [^ \t\r\n'"]*+ (?<!\\)
    ) (?![^ \t\r\n])""",
    re.VERBOSE | re.DOTALL,
)


def split_words(text: str) -> Iterator[str]:
    """Yields the words. Raises ValueError for an unfinished quotation or escape."""
    pieces: list[str] = []
    at = 0
    while found := (not pieces and _WORD_AS_TYPED.match(text, at)) or _PIECE.match(text, at):
        at = found.end()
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
