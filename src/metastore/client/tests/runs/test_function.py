"""The name of a job's function, and whether it gets the tick."""

from functools import partial, wraps
from typing import Any

import pytest

from metastore import ClientMisused, InvalidRequest
from metastore.client.runs.function import Function

SOURCE = "def send_reports(): ..."


class Reports:
    def send(self, tick: object) -> object:
        return tick

    async def __call__(self) -> None: ...


def imported_as(module: str, path: str = "app.py") -> Function:
    names: dict[str, Any] = {"__name__": module}
    exec(compile(SOURCE, path, "exec"), names)
    return Function(names["send_reports"])


def test_a_file_has_the_same_jobs_under_each_of_its_module_names() -> None:
    functions = [imported_as(module) for module in ("__main__", "__mp_main__", "shop.app")]
    assert {function.default_name() for function in functions} == {"send_reports"}
    assert imported_as("app").has_origin(functions[2].origin)
    assert not imported_as("blog.app").has_origin(functions[2].origin)
    assert not imported_as("webapp").has_origin("app:send_reports")


def test_only_a_function_from_the_same_file_is_a_new_definition() -> None:
    assert imported_as("shop.app").replaces(imported_as("app"))
    assert not imported_as("shop.app", "shop/app.py").replaces(imported_as("app"))


def test_a_second_wrapper_of_a_function_is_not_a_new_definition() -> None:
    wrap = wraps(imported_as("app").given)
    assert not Function(wrap(lambda: "north")).replaces(Function(wrap(lambda: "south")))


def test_methods_closures_and_partials_have_a_name_but_differ_in_their_data() -> None:
    def make(region: str) -> Function:
        def sync() -> str:
            return region

        return Function(sync)

    reports = Reports()
    assert make("north").default_name() == "sync"
    assert Function(partial(reports.send, 1)).default_name() == "Reports.send"
    assert not make("north").replaces(make("south"))
    assert not Function(reports.send).replaces(Function(Reports().send))


@pytest.mark.parametrize("function", [lambda: None, partial(lambda _: None, 1), Reports()])
def test_a_function_without_a_name_needs_one(function: Any) -> None:
    with pytest.raises(InvalidRequest, match="name="):
        Function(function).default_name()


@pytest.mark.parametrize(
    ("function", "result"),
    [
        (lambda: "nothing", "nothing"),
        (lambda any_name: any_name, "tick"),
        (lambda region="north": region, "north"),
        (lambda tick=None: tick, "tick"),
        (lambda *arguments: arguments, ()),
        (partial(lambda region, now: now, "north"), "tick"),
        (wraps(Reports().send)(lambda *arguments: arguments), ("tick",)),
        (wraps(Reports().send)(lambda given=None: given), "tick"),
        (wraps(Reports().send)(lambda: "supplied"), "supplied"),
        (wraps(Reports().send)(lambda *, retries=3: retries), 3),
        (dict, {}),
    ],
)
def test_a_function_gets_the_tick_if_it_asks_for_it(function: Any, result: object) -> None:
    assert Function(function)("tick") == result


def test_an_object_whose_call_is_a_coroutine_is_a_coroutine_function() -> None:
    assert Function(Reports()).is_coroutine
    assert Function(partial(Reports().__call__)).is_coroutine
    assert not Function(Reports).is_coroutine


@pytest.mark.parametrize(
    ("function", "words"),
    [
        (None, "without calling it"),
        (lambda first, second: None, "functools.partial"),
        (lambda *, region: None, "functools.partial"),
        (lambda: (yield), "is a generator"),
    ],
)
def test_a_function_that_a_job_cannot_call_is_refused(function: Any, words: str) -> None:
    with pytest.raises(InvalidRequest, match=words):
        Function(function)


def test_annotations_are_not_evaluated() -> None:
    names: dict[str, Any] = {}
    exec("def run(tick: Missing | None) -> int.missing: return tick", names)
    run = names["run"]
    for given in (run, partial(run), wraps(run)(lambda *arguments: run(*arguments))):
        assert Function(given)("tick") == Function(given, takes_message=True)("tick") == "tick"
    with pytest.raises(InvalidRequest, match="only argument"):
        Function(partial(run, 1), takes_message=True)


def test_a_wrapper_of_a_consumer_supplies_arguments_unless_it_only_forwards_them() -> None:
    wrap = wraps(lambda order, session: None)
    assert Function(wrap(lambda message: message), takes_message=True)("message") == "message"
    with pytest.raises(InvalidRequest, match="only argument"):
        Function(wrap(lambda *arguments: None), takes_message=True)


def test_a_returned_generator_is_a_failure_unless_it_has_started() -> None:
    function, started = imported_as("app"), (row for row in "ab")
    next(started)
    function.check_result(started)
    with pytest.raises(ClientMisused, match="app:send_reports has returned a generator"):
        function.check_result(row for row in "ab")
