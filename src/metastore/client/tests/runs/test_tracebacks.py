"""The traceback that is stored with a failure."""

from collections.abc import Callable

import pytest

from metastore.client.runs.tracebacks import TRACEBACK_CHARACTERS_MAX, traceback_of


def function_in(module: str, name: str, then: Callable[[], object]) -> Callable[[], object]:
    variables = {"__name__": module, "then": then}
    exec(f"def {name}(): then()", variables)
    return variables[name]  # type: ignore[return-value]


def stored_traceback(depth: int) -> str:
    """Fails `depth` frames inside a call that the application makes to the client."""
    call: Callable[[], object] = lambda: 1 / 0  # noqa: E731
    for number in range(depth):
        call = function_in("metastore.client.recipes", f"internal_step_{number}", call)
    call = function_in("metastore.client.recipes", "acquire", call)
    with pytest.raises(ZeroDivisionError) as caught:
        function_in("shop.tasks", "send_mail", call)()
    return traceback_of(caught.value)


def test_a_long_traceback_keeps_the_line_of_the_application_and_the_call_that_it_made() -> None:
    text = stored_traceback(depth=200)
    assert len(text) <= TRACEBACK_CHARACTERS_MAX
    assert "in send_mail" in text
    assert "in acquire" in text
    assert text.endswith("ZeroDivisionError: division by zero")


def test_a_short_traceback_keeps_all_frames() -> None:
    assert stored_traceback(depth=3).count("internal_step") == 3
