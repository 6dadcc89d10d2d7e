"""Starts jobs in the workers of a server that loads the program before it forks them.

The master process of such a server must run no job. It outlives each reload, and a fork would copy
the locks that the thread of a job holds. A fork hook cannot do this work: it also runs in the
children of a process pool, and before a gevent worker has patched the standard library.
"""

import os
import sys
import traceback
from collections.abc import Callable
from typing import Any


def start_in_workers(start: Callable[[], None]) -> None:
    """Calls `start` now, or in each future worker if this process is the master of a server."""
    uwsgi = sys.modules.get("uwsgi")
    if (application := _preloading_gunicorn_or_none()) is not None:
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
    else:
        start()


def _preloading_gunicorn_or_none() -> Any:
    """Returns the application object of gunicorn if its master is loading the program now."""
    for frame, _ in traceback.walk_stack(sys._getframe()):
        if (frame.f_globals.get("__name__"), frame.f_code.co_name) == ("gunicorn.arbiter", "setup"):
            return frame.f_locals["app"]
    return None
