"""Starts jobs in the workers of a server that loads the program before it forks them.

The master process of such a server must run no job. It outlives each reload, and a fork would copy
the locks that the thread of a job holds. A fork hook cannot do this work: it also runs in the
children of a process pool, and before a gevent worker has patched the standard library.

The reloader of a development server must run no job either. It imports the program once, and would
keep running this code after each edit.
"""

import functools
import importlib
import os
import sys
import traceback
from collections.abc import Callable
from contextlib import suppress
from types import FrameType


def start_in_workers(start: Callable[[], None]) -> None:
    """Calls `start` now, or in each future worker if this process is the master of a server. Does
    nothing in a reloader, whose child imports the program again."""
    uwsgi = sys.modules.get("uwsgi")
    if (preloading := _caller_or_none("gunicorn.arbiter", "setup")) is not None:
        application = preloading.f_locals["app"]
        # Each worker calls this method when it is set up. The object stays the same after SIGHUP.
        load, master_id = application.wsgi, os.getpid()

        def load_and_start() -> object:
            loaded = load()
            if os.getpid() != master_id:
                start()
            return loaded

        application.wsgi = load_and_start
    elif uwsgi is not None and uwsgi.masterpid() == os.getpid():
        earlier = getattr(uwsgi, "post_fork_hook", bool)

        def after_fork() -> None:
            earlier()
            start()

        uwsgi.post_fork_hook = after_fork  # type: ignore[attr-defined]
    elif not _is_reloader():
        start()


def stop_in_future_reloader(stop: Callable[[], None]) -> None:
    """Calls `stop` if this process becomes a reloader, as in Flask's `app.run(debug=True)`."""
    if "werkzeug" in sys.modules:
        with suppress(ImportError, AttributeError):  # the names are private, and can change
            _call_before_reloading(stop)


@functools.cache  # once for all jobs
def _call_before_reloading(stop: Callable[[], None]) -> None:
    loop = importlib.import_module("werkzeug._reloader").ReloaderLoop
    restart = loop.restart_with_reloader

    def stop_and_restart(self: object) -> object:
        stop()
        return restart(self)

    loop.restart_with_reloader = stop_and_restart


def _is_reloader() -> bool:
    """Returns whether the reloader of `runserver` or of `flask run` is loading the program now."""
    if (django := _caller_or_none("django.core.management", "execute")) is not None:
        words = django.f_locals["self"].argv
        reloads = words[1:2] == ["runserver"] and "--noreload" not in words
        return reloads and os.environ.get("RUN_MAIN") != "true"
    if (flask := _caller_or_none("flask.cli", "run_command")) is not None:
        if (reloads := flask.f_locals["reload"]) is None:
            reloads = sys.modules["flask.helpers"].get_debug_flag()
        return reloads and os.environ.get("WERKZEUG_RUN_MAIN") != "true"
    return False


def _caller_or_none(module: str, function: str) -> FrameType | None:
    for frame, _ in traceback.walk_stack(sys._getframe()):
        if (frame.f_globals.get("__name__"), frame.f_code.co_name) == (module, function):
            return frame
    return None
