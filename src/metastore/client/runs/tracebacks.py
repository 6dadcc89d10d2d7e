"""Describes where an application's function is running, or where it has failed."""

import sys
import threading
import traceback
from collections.abc import Iterator
from types import FrameType, TracebackType
from typing import Any

REASON_CHARACTERS_MAX = 1000
TRACEBACK_CHARACTERS_MAX = 4000
# The modules that call the function. Their frames, and all frames outside them, are left out.
_CALLERS = ("metastore.client.runs.execution", "metastore.client.runs.function")


class Location:
    """The thread, greenlet or coroutine that runs a function. Any thread can read its stack."""

    def __init__(self) -> None:
        self._thread_id = 0
        self._greenlet: Any = None
        self._coroutine: object = None

    def enter_thread(self) -> None:
        self._thread_id = threading.get_ident()
        self._greenlet = _greenlet_or_none()

    def enter_loop(self) -> None:
        self._thread_id, self._greenlet = threading.get_ident(), None

    def set_coroutine(self, coroutine: object) -> None:
        self._coroutine = coroutine

    def forget_greenlet(self) -> None:
        self._greenlet = None

    def stack(self) -> TracebackType | None:
        """Returns the function's current stack, as the traceback of an exception."""
        found = None
        for frame in self._frames():
            if _is_caller(frame):
                break
            found = TracebackType(found, frame, frame.f_lasti, frame.f_lineno or 0)
        return found

    def _frames(self) -> list[FrameType]:
        """Returns the frames of the function, the innermost first."""
        if self._coroutine is not None and not getattr(self._coroutine, "cr_running", False):
            return [*_awaiting_frames(self._coroutine)][::-1]
        innermost = getattr(self._greenlet, "gr_frame", None)
        innermost = innermost or sys._current_frames().get(self._thread_id)
        return [frame for frame, _ in traceback.walk_stack(innermost)] if innermost else []


def reason_of(failure: BaseException | None) -> str:
    """Returns the exception as a short text for the store."""
    lines = [] if failure is None else traceback.format_exception_only(failure)
    return _storable(lines)[:REASON_CHARACTERS_MAX]


def traceback_of(failure: BaseException | None) -> str:
    """Returns the end of the exception's traceback, as a text for the store."""
    if failure is None:
        return ""
    frames = failure.__traceback__
    while frames is not None and _is_caller(frames.tb_frame):
        frames = frames.tb_next
    text = _format(failure, frames)
    if len(text) > TRACEBACK_CHARACTERS_MAX:
        text = _format(failure, _without_internal_frames(frames))
    return text[-TRACEBACK_CHARACTERS_MAX:]


def _format(failure: BaseException, frames: TracebackType | None) -> str:
    parts = traceback.format_exception(type(failure), failure, frames)
    # A long message must not displace the frames.
    return _storable([part[:REASON_CHARACTERS_MAX] for part in parts])


def _without_internal_frames(frames: TracebackType | None) -> TracebackType | None:
    """Keeps only the first frame of each call into MetaStore, because the application's own lines
    say more than the many frames of a wait."""
    kept: list[TracebackType] = []
    while frames is not None:
        if not (kept and _is_ours(kept[-1].tb_frame) and _is_ours(frames.tb_frame)):
            kept.append(frames)
        frames = frames.tb_next
    shortened = None
    for one in reversed(kept):
        shortened = TracebackType(shortened, one.tb_frame, one.tb_lasti, one.tb_lineno)
    return shortened


def _greenlet_or_none() -> Any:
    """Returns the current greenlet if gevent or eventlet has put greenlets instead of threads.

    Never touches the main greenlet of a real thread: a reference that outlives the thread crashes
    the garbage collector (greenlet 3.5)."""
    if threading.get_ident.__module__ == "_thread" or "greenlet" not in sys.modules:
        return None
    current = sys.modules["greenlet"].getcurrent()
    return None if current.parent is None else current


def _is_caller(frame: FrameType) -> bool:
    return frame.f_globals.get("__name__") in _CALLERS


def _is_ours(frame: FrameType) -> bool:
    return str(frame.f_globals.get("__name__")).startswith("metastore.")


def _storable(lines: list[str]) -> str:
    return "".join(lines).strip().encode(errors="backslashreplace").decode()


def _awaiting_frames(coroutine: object) -> Iterator[FrameType]:
    while (frame := getattr(coroutine, "cr_frame", None)) is not None:
        yield frame
        coroutine = getattr(coroutine, "cr_await", None)
