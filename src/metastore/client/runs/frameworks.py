"""Detects processes that must not run jobs: the masters of servers, reloaders and pool workers.

servers.py calls this module, which imports only libraries that the application has already loaded,
and uvicorn beside Starlette. An `os.register_at_fork` hook would not work, because it also runs in
the children of a process pool, and before a gevent worker has patched the standard library.

A development server's reloader imports the application once, and would keep running that old code
after each edit. So would the master of `fastapi run --workers`, which is treated like a reloader.
"""

import functools
import os
import pkgutil
import sys
import traceback
from collections.abc import Callable
from contextlib import suppress
from importlib import import_module
from types import ModuleType
from typing import Any, ClassVar

type Hook = Callable[[], None]

# These are suffixes of module names, because joblib has its own copy of loky.
_POOL_MODULES = ("multiprocessing.pool", "concurrent.futures.process", "loky.process_executor")
# The libraries that suggest a server, and a function that only its reloader calls. FastAPI
# applications often import uvicorn only in their last lines.
_RELOADER_STARTS = (
    (["werkzeug"], "werkzeug._reloader:ReloaderLoop", "restart_with_reloader"),
    (["uvicorn", "starlette"], "uvicorn.supervisors.basereload:BaseReload", "startup"),
    # Unlike uvicorn's command, `fastapi run --workers` imports the application in its master.
    (["fastapi_cli"], "uvicorn.supervisors.multiprocess:Multiprocess", "run"),
    (["hypercorn.run"], "hypercorn.run:", "files_to_watch"),
)


def call_in_workers(start: Hook) -> bool:
    """If this process is the master of a server, lets each future worker call `start`, and returns
    True."""
    if (application := _gunicorn_application_or_none()) is not None:
        _call_in_gunicorn_workers(application, start)
        return True
    uwsgi = sys.modules.get("uwsgi")
    if uwsgi is not None and _is_before_uwsgi_forks(uwsgi):
        _call_in_uwsgi_workers(uwsgi, start)
        return True
    return False


def _gunicorn_application_or_none() -> object:
    """gunicorn has no call that distinguishes its master. Its application is on the stack of the
    master and of the workers, but only a worker has a Worker with its own process ID there."""
    if "gunicorn.arbiter" not in sys.modules or is_dirty_worker():
        return None
    worker = import_module("gunicorn.workers.base").Worker
    application = import_module("gunicorn.app.base").BaseApplication
    found = None
    for frame, _ in traceback.walk_stack(sys._getframe()):
        if str(frame.f_globals.get("__name__")).startswith("gunicorn."):
            objects = list(frame.f_locals.values())
            if any(isinstance(one, worker) and one.pid == os.getpid() for one in objects):
                return None
            caller = frame.f_locals.get("self")
            found = caller if isinstance(caller, application) else found
    return found


def is_dirty_worker() -> bool:
    """Returns whether a dirty worker of gunicorn is calling. It is no Worker, and never loads the
    application, so it would never start deferred jobs."""
    return _is_called_by("gunicorn.dirty.worker")


def _is_called_by(module_name: str) -> bool:
    if (module := sys.modules.get(module_name)) is None:
        return False
    frames = traceback.walk_stack(sys._getframe())
    return any(frame.f_globals is vars(module) for frame, _ in frames)


def _call_in_gunicorn_workers(application: Any, start: Hook) -> None:
    # Each worker calls this method when it is set up. The hook `post_worker_init` would not do:
    # it is a setting, and SIGHUP reads the settings again, but not the application.
    load, master_id = application.wsgi, os.getpid()

    def load_and_start() -> object:
        loaded = load()
        if os.getpid() != master_id:
            start()
        return loaded

    application.wsgi = load_and_start


def _is_before_uwsgi_forks(uwsgi: ModuleType) -> bool:
    """Without a master, the first process forks the others after the import, and only then becomes
    a worker. Until then, it counts as a master: uWSGI does not reset the GIL after a fork, so a
    worker hangs forever if another thread was holding it or waiting for it."""
    if uwsgi.masterpid():
        return bool(uwsgi.masterpid() == os.getpid())
    from concurrent import interpreters

    # uWSGI calls no hook in the interpreter of a second application.
    return uwsgi.worker_id() == 0 and interpreters.get_current() == interpreters.get_main()


class _HookedUwsgi(ModuleType):
    """uWSGI's module has one slot for a hook, which the application or uwsgidecorators can assign
    at any time. This class keeps our hooks behind whatever is assigned."""

    waiting: ClassVar[list[Hook]] = []

    def __setattr__(self, name: str, value: Any) -> None:
        if name == "post_fork_hook":
            value = functools.partial(self._after_fork, value)
        super().__setattr__(name, value)

    def _after_fork(self, assigned: Hook | None) -> None:
        try:
            if assigned is not None:
                assigned()
        finally:
            while self.waiting:
                self.waiting.pop(0)()


def _call_in_uwsgi_workers(uwsgi: ModuleType, start: Hook) -> None:
    _HookedUwsgi.waiting.append(start)
    if not isinstance(uwsgi, _HookedUwsgi):
        uwsgi.__class__ = _HookedUwsgi
        uwsgi.__setattr__("post_fork_hook", vars(uwsgi).get("post_fork_hook"))


def lacks_threads() -> bool:
    """Returns True under a uWSGI that lets no thread of the application run."""
    return not getattr(sys.modules.get("uwsgi"), "has_threads", True)


def is_pool_import() -> bool:
    """Returns whether a process pool's worker is importing a module for a task.

    Returns False in a forked worker, which inherits its parent's modules instead of importing them
    again. A job that such a worker imports may therefore run nowhere else.
    """
    # The stack cannot identify a worker, because a ThreadPool runs the same function.
    if not _module_of(_process_attribute("_target")).endswith(_POOL_MODULES):
        return False
    # A child makes the method that has started it its own default.
    if import_module("multiprocessing").get_start_method(allow_none=True) == "fork":
        return False
    frames = traceback.walk_stack(sys._getframe())
    return any(frame.f_globals.get("__name__") == "importlib._bootstrap" for frame, _ in frames)


def is_child_starting() -> bool:
    """Returns whether a new child of `multiprocessing` is repeating its parent's imports, or a fork
    server is preloading modules."""
    if _process_attribute("_inheriting"):
        return True
    # The children of a fork server keep its frames, but unlike it they know their parent.
    is_server_or_child = _is_called_by("multiprocessing.forkserver")
    return is_server_or_child and import_module("multiprocessing").parent_process() is None


@functools.cache
def call_before_own_target(start: Hook) -> None:
    """Calls `start` once a new child of `multiprocessing` knows its target, unless it works for a
    pool or a manager. A fork server never gets a target."""
    process_class = import_module("multiprocessing.process").BaseProcess
    bootstrap = process_class._bootstrap  # unlike `run`, subclasses do not replace it

    def start_and_bootstrap(process: Any, *arguments: object, **options: object) -> object:
        module = _module_of(getattr(process, "_target", None))
        if not module.endswith((*_POOL_MODULES, "multiprocessing.managers")):
            start()
        return bootstrap(process, *arguments, **options)

    process_class._bootstrap = start_and_bootstrap


def _module_of(function: object) -> str:
    return str(getattr(function, "__module__", ""))


def _process_attribute(name: str) -> object:
    """Returns a private attribute of `multiprocessing.current_process()`, or None."""
    if "multiprocessing" not in sys.modules:
        return None
    return getattr(import_module("multiprocessing").current_process(), name, None)


def is_reloader() -> bool:
    """Returns whether the reloader of `runserver`, `flask run` or hypercorn is loading the
    application now."""
    if "hypercorn.run" in sys.modules:  # its workers are spawned, so they lack this frame
        for frame, _ in traceback.walk_stack(sys._getframe()):
            if frame.f_code is sys.modules["hypercorn.run"].run.__code__:
                return bool(frame.f_locals["config"].use_reloader)
    if "flask.cli" in sys.modules:
        context = import_module("click").get_current_context(silent=True)
        if context is not None and context.command is sys.modules["flask.cli"].run_command:
            if (reloads := context.params["reload"]) is None:
                reloads = import_module("flask.helpers").get_debug_flag()
            return reloads and not import_module("werkzeug.serving").is_running_from_reloader()
    return is_django_reloader()


def is_django_reloader() -> bool:
    if "django.core.management" in sys.modules and sys.argv[1:2] == ["runserver"]:
        variable = import_module("django.utils.autoreload").DJANGO_AUTORELOAD_ENV
        return "--noreload" not in sys.argv and os.environ.get(variable) != "true"
    return False


def call_before_reloading(stop: Hook) -> None:
    """Calls `stop` if this process becomes a reloader, as in Flask's `app.run(debug=True)` or
    `uvicorn.run(reload=True)`."""
    for libraries, owner, function in _RELOADER_STARTS:
        if any(library in sys.modules for library in libraries):
            _call_before(owner, function, stop)


@functools.cache  # patch only once, however many jobs there are
def _call_before(owner_name: str, name: str, stop: Hook) -> None:
    # This patches internals that may change, because none of the servers has a public hook.
    with suppress(ImportError, AttributeError):
        owner = pkgutil.resolve_name(owner_name)
        start = getattr(owner, name)

        def stop_and_start(*arguments: object) -> object:
            stop()
            return start(*arguments)

        setattr(owner, name, stop_and_start)


def reruns_main_block() -> bool:
    """Returns False in uvicorn's reloader, whose child skips `if __name__ == "__main__":`."""
    if "fastapi_cli" in sys.modules:  # it only imports the application, as its children do
        return True
    frames = traceback.walk_stack(sys._getframe())
    return all(frame.f_globals.get("__name__") != "uvicorn.main" for frame, _ in frames)


def run_contexts(*, is_in_caller: bool = False) -> list[Any]:
    """Returns what the frameworks of this process need around each run."""
    if "django.db" not in sys.modules:
        return []
    from metastore.client.runs.django_connections import FreshConnections

    return [FreshConnections(is_in_caller=is_in_caller)]
