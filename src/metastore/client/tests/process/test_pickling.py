"""Results and errors of the client can be sent to other processes. Objects such as the client
itself cannot, and raise a clear error.
"""

import copy
import inspect
import pickle
import subprocess
import sys
from collections.abc import Callable, Iterator
from dataclasses import is_dataclass
from datetime import timedelta
from types import FunctionType, ModuleType, UnionType
from typing import Any, get_args

import pytest

import metastore
from metastore import BatchError, Client, LeaseLost, aio
from metastore.client.errors import FailedItem
from metastore.client.process.process_bound import ProcessBound
from metastore.client.results import BatchResult

WAYS: list[Callable[[Any], Any]] = [copy.copy, copy.deepcopy]
WAYS += [
    lambda value, protocol=protocol: pickle.loads(pickle.dumps(value, protocol))
    for protocol in range(pickle.HIGHEST_PROTOCOL + 1)
]


def public_values() -> Iterator[tuple[str, Any]]:
    """Yields every public name with its value, and the result classes without a public name."""
    for module in (metastore, aio):
        for name in module.__all__:
            yield f"{module.__name__}.{name}", getattr(module, name)
    for kind in get_args(BatchResult):
        yield f"result {kind.__name__}", kind


def an_error(kind: type[Exception]) -> Exception:
    """Returns an error with a value for each argument."""
    if issubclass(kind, BatchError):
        return kind("two failed", [FailedItem(3, [(1, b"k")], LeaseLost(5, "why"))])
    own = [base for base in kind.__mro__ if base.__module__ != "builtins"]
    if not any("__init__" in vars(base) for base in own):
        return kind("words")
    parameters = inspect.signature(kind).parameters.values()
    given = {str: "words", int: 7, float | timedelta: 1.5}
    return kind(*(given[one.annotation] for one in parameters))


def shown(error: BaseException) -> Any:
    """Returns everything that a program can read from an error, because two errors are never
    equal."""
    seen = {name: repr(value) for name, value in vars(error).items()}
    return type(error), str(error), seen


@pytest.mark.parametrize(("name", "value"), list(public_values()))
def test_every_public_name_can_be_pickled_or_refuses_pickling_explicitly(
    name: str, value: Any
) -> None:
    if isinstance(value, ModuleType):
        return  # modules are imported, not sent
    if isinstance(value, type) and issubclass(value, ProcessBound):
        assert value.__reduce_ex__ is ProcessBound.__reduce_ex__
    elif isinstance(value, type) and issubclass(value, Exception):
        error = an_error(value)
        error.add_note("a note")
        for way in WAYS:
            assert shown(way(way(error))) == shown(error)
    elif is_dataclass(value) or value is metastore.KeyValue:
        make: Any = value
        made = make(*(f"field {number}" for number, _ in enumerate(value.__match_args__)))
        for way in WAYS:
            assert way(made) == made
    else:
        assert isinstance(value, str | tuple | FunctionType | UnionType | type), (
            f"{name} is of a new kind"
        )
        assert pickle.loads(pickle.dumps(value)) == value


def test_copying_or_pickling_a_client_in_use_raises_a_clear_error(cluster: Any) -> None:
    with Client(cluster.leader.address) as client:
        client.put("a", "1")
        for bound in (client, client.lock("a"), client.pipeline().get("a")):
            for way in WAYS:
                with pytest.raises(TypeError, match="create a new Client"):
                    way(bound)


POOL = """
import multiprocessing
from concurrent.futures import ProcessPoolExecutor
from metastore import LeaseLost, Unavailable

def work():
    try:
        raise Unavailable("no node")
    except Unavailable as cause:
        raise LeaseLost(5, "why") from cause

with ProcessPoolExecutor(1, multiprocessing.get_context("fork")) as pool:
    error = pool.submit(work).exception()
    assert (type(error), error.lease_id, error.reason) == (LeaseLost, 5, "why"), error
    assert "Unavailable: no node" in str(error.__cause__)
    assert pool.submit(len, "abc").result() == 3
"""


@pytest.mark.extended
def test_an_error_with_a_cause_comes_back_from_a_process_pool() -> None:
    done = subprocess.run([sys.executable, "-c", POOL], capture_output=True, text=True, timeout=60)
    assert done.returncode == 0, done.stderr
