"""The function of a job or a consumer: its name, and whether it takes an argument."""

import inspect
import os
import sys
import traceback
from annotationlib import Format
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import PurePath

from metastore.activity.jobs import is_same_function
from metastore.client.errors import ClientMisused, InvalidRequest

# An annotation can name a type that is imported only under TYPE_CHECKING.
_signature = partial(inspect.signature, annotation_format=Format.FORWARDREF)

# The generators that an executor's `map` returns, after it has submitted all work.
_MAP_RESULTS = ("result_iterator", "_chain_from_iterable_of_lists")


class Function:
    """A function of the application. Raises InvalidRequest if a job cannot call it."""

    def __init__(
        self,
        function: Callable[..., object],
        *,
        takes_message: bool = False,
        check_result: Callable[[object], None] = lambda _: None,
    ) -> None:
        """`check_result` gets what a call has returned, and raises if the call has failed."""
        if not callable(function):
            text = f"function must be callable, not {function!r:.60}"
            raise InvalidRequest(f"{text}; pass it without calling it")
        self.given = self._inner = function
        while isinstance(self._inner, partial):
            self._inner = self._inner.func
        forms = (function, type(self._inner).__call__)
        if any(
            inspect.isgeneratorfunction(one) or inspect.isasyncgenfunction(one) for one in forms
        ):
            raise InvalidRequest(
                f"{function!r:.60} is a generator function, so calling it would not run its code; "
                "use a regular function"
            )
        self.is_coroutine = any(map(inspect.iscoroutinefunction, forms))
        if takes_message:
            _check_takes_message(function)
        self._takes_argument = takes_message or _takes_tick(function)
        self._check_result = check_result
        self.origin = origin_of(self._inner)

    def __call__(self, argument: object) -> object:
        return self.given(argument) if self._takes_argument else self.given()

    def check_result(self, result: object) -> None:
        """Raises an exception if the value that a call has returned means a failure."""
        self._check_result(result)
        if _is_unstarted_generator(result):
            raise ClientMisused(
                f"{self.origin} has returned a generator, so its code has not run; iterate over "
                "the generator in the function"
            )

    def default_name(self) -> str:
        """Returns `function` or `Class.method`. The module is left out, because one file can be
        `__main__`, `__mp_main__` and `app` in the processes of one application."""
        name = str(getattr(self._inner, "__qualname__", "")).rpartition("<locals>.")[2]
        if not name or "<lambda>" in name:
            raise InvalidRequest(f'{self.given!r:.60} has no name; pass name="…" to name the job')
        return name

    def has_origin(self, origin: str) -> bool:
        """Returns whether another process means this function."""
        return is_same_function(self.origin, origin)

    def replaces(self, old: Function) -> bool:
        """Returns whether this is a new definition of `old`, as in a notebook or after a reload.
        Closures, methods and partials are not: they can share their code, but not their data."""
        if self.given is old.given or not all(map(inspect.isfunction, (self.given, old.given))):
            return False
        new_inner, old_inner = inspect.unwrap(self.given), inspect.unwrap(old.given)
        if new_inner is old_inner:  # two wrappers, which can also differ in their data
            return False
        if self.origin != old.origin and _file_of(new_inner) != _file_of(old_inner):
            return False  # `tasks` and `billing.tasks` are two modules
        code = getattr(old_inner, "__code__", None)
        # A file that defines one name twice, perhaps in a loop, means two functions.
        running = (frame.f_code for frame, _ in traceback.walk_stack(sys._getframe()))
        is_same_file = any(code is constant for one in running for constant in one.co_consts)
        return self.has_origin(old.origin) and "<" not in self.origin and not is_same_file


def _is_unstarted_generator(result: object) -> bool:
    if inspect.isgenerator(result):
        is_unstarted = inspect.getgeneratorstate(result) == inspect.GEN_CREATED
        return is_unstarted and result.gi_code.co_name not in _MAP_RESULTS
    # An asynchronous generator that has begun, but not finished, has not done its work either.
    return inspect.isasyncgen(result) and result.ag_frame is not None


def _file_of(function: object) -> str:
    return os.path.realpath(getattr(getattr(function, "__code__", None), "co_filename", ""))


def origin_of(function: object) -> str:
    """Returns "module:qualified name"."""
    named = function if hasattr(function, "__qualname__") else type(function)
    module = getattr(named, "__module__", None) or ""
    if module in ("__main__", "__mp_main__"):
        main = sys.modules.get(module)
        file_name = PurePath(getattr(main, "__file__", None) or "__main__").stem
        module = getattr(getattr(main, "__spec__", None), "name", file_name)
    return f"{module}:{getattr(named, '__qualname__', '')}"


def _call_signature(function: Callable[..., object]) -> inspect.Signature:
    """Returns a wrapper's own signature if it takes a fixed number of positional arguments,
    because it may supply others. Otherwise, the wrapped function decides."""
    with suppress(ValueError):  # some built-in wrappers have no signature
        own = _signature(function, follow_wrapped=False)
        parameters = [one for one in own.parameters.values() if one.kind != one.KEYWORD_ONLY]
        if all(one.default is one.empty and one.kind != one.VAR_POSITIONAL for one in parameters):
            return own
    return _signature(function)


def _check_takes_message(function: Callable[..., object]) -> None:
    try:
        _call_signature(function).bind(None)
    except ValueError:  # some built-in functions have no signature
        pass
    except TypeError:
        raise InvalidRequest(
            "a consumer function must take the message as its only argument, but its signature "
            f"is {_call_signature(function)}; bind other arguments with functools.partial"
        ) from None


def _takes_tick(function: Callable[..., object]) -> bool:
    """An optional parameter keeps its default, as in `lambda i=i: ...`, unless it is `tick`."""
    try:
        signature = _call_signature(function)
    except ValueError:  # some built-in functions have no signature
        return False
    is_named = next(iter(signature.parameters), "") == "tick"
    for arguments in ([None],) if is_named else ([], [None]):
        try:
            signature.bind(*arguments)
        except TypeError:
            continue
        return bool(arguments)
    raise InvalidRequest(
        "a job function must take no arguments or only the tick, but its signature is "
        f"{signature}; bind other arguments with functools.partial"
    )
