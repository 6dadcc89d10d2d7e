"""Makes text from users safe to show in a log, an error message or a terminal."""

import logging
import re
import shlex
from contextlib import suppress

LAYOUT = "\n\t"
# Also line separators, overrides of the direction of writing, and surrogates.
_CONTROL = re.compile(r"[\x00-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069\ud800-\udfff]")


def printable(text: str) -> str:
    """Escapes all characters that are not printable, as `repr` does, so that names which differ
    also look different."""
    return "".join(one if one.isprintable() else repr(one)[1:-1] for one in text)


def shell_word(name: bytes) -> str:
    """Quotes a name for a command that the user can paste. The result is printable and has no
    backtick, because messages put commands between backticks."""
    text = name.decode(errors="surrogateescape")
    if text.isprintable() and "`" not in text:
        return shlex.quote(text)
    escaped = re.sub(rb"[^\w ./-]", lambda found: b"\\x%02x" % ord(found[0]), name)
    return f"$'{escaped.decode()}'"


def without_controls(text: str, keep: str = "") -> str:
    """Escapes the control characters, except those in `keep`. JSON stays valid, because those that
    it may contain get its own kind of escape."""

    def escape(found: re.Match[str]) -> str:
        if (one := found[0]) in keep:
            return one
        return repr(one)[1:-1] if one < " " else f"\\u{ord(one):04x}"

    return _CONTROL.sub(escape, text)


def shortened(text: str, characters_max: int = 200) -> str:
    """Leaves out the middle of a long text. An error message ends with what to do."""
    if len(text) <= characters_max:
        return text
    return f"{text[: characters_max // 2]}…{text[-(characters_max // 2) :]}"


def escaping_logger(name: str) -> logging.Logger:
    """Returns the logger. Whatever handlers the application has, its records are then escaped."""
    logger = logging.getLogger(name)
    logger.addFilter(escape_record)
    return logger


def escape_record(record: logging.LogRecord) -> bool:
    """A logging filter that keeps a message on one line, and removes escape sequences from it and
    from its traceback. The record keeps its template if it can, because error trackers group by
    the template."""
    with suppress(Exception):  # an argument's `repr` can fail
        if _CONTROL.search(record.getMessage()) and isinstance(record.args, tuple):
            record.args = tuple(map(_escaped_argument, record.args))
    with suppress(Exception):  # the handler reports a record that cannot be formatted
        if _CONTROL.search(message := record.getMessage()):
            record.msg, record.args = without_controls(message), ()
        if record.exc_info:
            trace = logging.Formatter().formatException(record.exc_info)
            if (escaped := without_controls(trace, LAYOUT)) != trace:
                record.exc_text = escaped  # formatters use this instead of `exc_info`
    return True


def _escaped_argument(argument: object) -> object:
    if not _CONTROL.search(f"{argument!s}{argument!r}"):
        return argument
    escaped = _Escaped(without_controls(str(argument)))
    escaped.quoted = without_controls(repr(argument))
    return escaped


class _Escaped(str):
    """Replaces an argument of a record, for both `%s` and `%r`."""

    quoted: str

    def __repr__(self) -> str:
        return self.quoted
