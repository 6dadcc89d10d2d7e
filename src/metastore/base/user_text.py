"""Makes text from users safe to show in a log, an error message or a terminal."""

import logging
import re
from contextlib import suppress

LAYOUT = "\n\t"
_NOT_PLAIN = re.compile(r"[^ -~]")


def printable(text: str, keep: str = "") -> str:
    """Escapes all characters that are not printable, as `repr` does, except those in `keep`."""

    def escape(found: re.Match[str]) -> str:
        one = found[0]
        return one if one.isprintable() or one in keep else repr(one)[1:-1]

    return text if text.isprintable() else _NOT_PLAIN.sub(escape, text)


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
    from its traceback. A record that needs no change keeps its arguments, by which error trackers
    group."""
    with suppress(Exception):  # the handler reports a record that cannot be formatted
        if not (message := record.getMessage()).isprintable():
            record.msg, record.args = printable(message), ()
        if record.exc_info:
            trace = logging.Formatter().formatException(record.exc_info)
            if (escaped := printable(trace, LAYOUT)) != trace:
                record.exc_text = escaped  # formatters use this instead of `exc_info`
    return True
