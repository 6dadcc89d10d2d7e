"""The public API has exact types, and its objects describe themselves."""

import asyncio
import inspect
import json
import os
import pydoc
import re
import subprocess
import sys
from collections.abc import Callable, Iterator
from datetime import timedelta
from functools import cache
from pathlib import Path
from typing import (
    Any,
    TypeAliasType,
    TypeVar,
    Unpack,
    get_args,
    get_origin,
    get_overloads,
    get_type_hints,
)

import pytest

import metastore
from integration import ROOT
from integration.simulator.simulated import SimulatedCluster
from integration.support.tenants import add_token, url_of
from metastore import Client, aio, mod_revision, testing, value
from metastore.integrations import apscheduler, limits, pydantic_settings
from metastore.testing import LocalCluster
from metastore.transport.addresses import address_for_client

USES = Path(__file__).with_name("typed_uses.py")
SPECIAL = {
    "__init__",
    "__getitem__",
    "__iter__",
    "__next__",
    "__anext__",
    "__enter__",
    "__aenter__",
}


def is_ours(thing: object) -> bool:
    return getattr(thing, "__module__", "").startswith("metastore")


def parts_of(hint: object) -> Iterator[object]:
    """Yields a type and all types within it."""
    yield (origin := get_origin(hint) or hint)
    if isinstance(origin, TypeAliasType):
        yield from parts_of(origin.__value__)
    inner = hint if isinstance(hint, list) else get_args(hint)
    for part in (hint.__bound__,) if isinstance(hint, TypeVar) else inner:
        yield from parts_of(part)


def hints_of(thing: Any) -> dict[str, object]:
    return get_type_hints(inspect.unwrap(thing), localns={"aio": aio})


def members_of(thing: Any) -> Iterator[tuple[str, Callable[..., object]]]:
    """Yields a function, or the public methods and properties of a class, with their names."""
    members = inspect.getmembers(thing) if isinstance(thing, type) else [("", thing)]
    for name, member in members:
        function = member.fget if isinstance(member, property) else member
        is_public = name in SPECIAL or not name.startswith("_")
        if is_public and inspect.isfunction(function) and is_ours(function):
            yield name, function


def functions_of(thing: Any) -> Iterator[Callable[..., object]]:
    """Yields the same functions as `members_of`, with all overloads."""
    for _, function in members_of(thing):
        yield from get_overloads(function) or [function]


def fields_of(thing: Any) -> dict[str, object]:
    hints = hints_of(thing) if isinstance(thing, type) else {}
    return {name: hint for name, hint in hints.items() if not name.startswith("_")}


@cache
def public_things() -> list[Any]:
    """Returns the exported classes and functions, and the classes of all that they return."""
    modules = (metastore, aio, metastore.ops, metastore.hooks, metastore.members, testing)
    found = [getattr(module, name) for module in modules for name in module.__all__]
    found = [one for one in dict.fromkeys(found) if inspect.isclass(one) or inspect.isfunction(one)]
    for thing in found:  # grows meanwhile
        results = [hints_of(function).get("return") for function in functions_of(thing)]
        for part in parts_of([*results, *fields_of(thing).values()]):
            if isinstance(part, type) and is_ours(part) and part not in found:
                found.append(part)
    return found


def test_no_public_signature_has_any_or_untyped_options() -> None:
    problems = []
    for thing in public_things():
        if Any in parts_of(list(fields_of(thing).values())):
            problems.append(f"{thing.__name__}: an attribute is Any")
        for function in functions_of(thing):
            hints = hints_of(function)
            if function.__name__ in ("json", "get_json") and hints["kind"] is object:
                hints["return"] = object  # Any is intended here, as in `json.loads`
            if Any in parts_of(list(hints.values())) or "return" not in hints:
                problems.append(f"{function.__qualname__}: Any")
            for name, parameter in inspect.signature(function).parameters.items():
                is_typed = get_origin(hints.get(name)) is Unpack
                is_open = parameter.kind is parameter.VAR_KEYWORD and not is_typed
                if is_open or name not in (*hints, "self"):
                    problems.append(f"{function.__qualname__}: {parameter}")
    assert problems == []
    assert {"Future", "Opening", "Subject"} <= {thing.__name__ for thing in public_things()}


def test_every_duration_parameter_accepts_a_timedelta() -> None:
    constructed = [
        *(Client, aio.Client, apscheduler.LeaderJobStore),
        *(limits.MetastoreStorage, limits.AsyncMetastoreStorage),
        *(pydantic_settings.StoreSource, pydantic_settings.LiveSettings),
    ]  # the other constructors are called by the library, with seconds
    durations = [
        (f"{function.__qualname__}({name})", hint)
        for thing in [*public_things(), *constructed]
        if not thing.__module__.startswith("metastore.testing")
        for function in functions_of(thing)
        if function.__name__ != "__init__" or thing in constructed
        for name, hint in hints_of(function).items()
        if name.endswith("_s")
    ]
    assert [name for name, hint in durations if timedelta not in get_args(hint)] == []
    assert {"open(timeout_s)", "LeaderJobStore.__init__(ttl_s)"} <= dict(durations).keys()


def test_a_plain_with_on_any_asyncio_object_names_async_with() -> None:
    kinds = [one for one in public_things() if hasattr(one, "__aenter__")]
    assert len(kinds) > 10
    for kind in kinds:
        with pytest.raises(metastore.ClientMisused, match="async with"):
            kind.__enter__(None)
    with pytest.raises(metastore.ClientMisused, match="async with"), aio.Client("127.0.0.1:1"):
        pass


def test_every_public_class_and_method_has_a_docstring() -> None:
    classes = [thing for thing in public_things() if isinstance(thing, type)]
    missing = [one.__name__ for one in classes if not one.__doc__]
    for thing in public_things():
        for name, member in members_of(thing):
            if not name.startswith("_") and not inspect.getdoc(member):
                missing.append(f"{thing.__name__}.{name}")
    assert missing == []


@pytest.mark.parametrize(
    ("kind", "names"),
    [
        (metastore.ConsumedMessage, "id value attempts postponements failures fencing_token stop"),
        (metastore.Tick, "time attempt fencing_token stop"),
    ],
)
def test_help_lists_the_attributes_of_the_argument_of_a_run(kind: type, names: str) -> None:
    text = pydoc.render_doc(kind)
    assert [name for name in names.split() if f"`{name}`" not in text] == []


def test_no_public_class_has_the_default_repr() -> None:
    classes = [one for one in public_things() if isinstance(one, type)]
    plain = [one for one in classes if one.__repr__ is object.__repr__]
    assert [one for one in plain if not getattr(one, "_is_protocol", False)] == []


class Nothing:
    def apply(self, command: None) -> None: ...
    def snapshot(self) -> None: ...
    def restore(self, state: None) -> None: ...


def test_a_repr_shows_the_name_and_the_state() -> None:
    with SimulatedCluster(1) as cluster:
        client = cluster.client()
        lock, pipeline, queue = client.lock("a"), client.pipeline(), client.queue("q")
        assert repr(lock) == "<Lock 'a'>"
        future = pipeline.put("config/password", "secret")
        assert repr(future) == "<Future pending>"
        pipeline.finish()
        queue.put("secret")
        with lock as held, queue.take() as message, client.registry("r").register("w") as worker:
            shown = {
                "<Acquisition 'a' held>": held,
                "<Election 'e' not held>": client.election("e"),
                "<Lease 7 ttl_s=10 alive>": client.lease(10, 7),
                "<Future done>": future,
                "<Pipeline with 1 requests, window=512>": pipeline,
                "<Queue 'q'>": queue,
                f"<QueueMessage {message.id} attempts=1 held>": message,
                "<Registry 'r'>": client.registry("r"),
                "<Registration b'r/#workers/w' held>": worker,
                "<Counter 'c'>": client.counter("c"),
                "<RateLimit 'a' limit=5 per_s=1>": client.rate_limit("a", 5, per_s=1),
                "<Barrier 'b' parties=2>": client.barrier("b", 2),
                "<ReplicatedMachine 'm' of a Nothing>": client.state_machine("m", Nothing()),
                "<Mirror of b'config/' with 1 keys>": client.mirror("config/"),
                "<Watch of [b'a', b'b') at revision 6>": client.watch("a", prefix=True),
                "mod_revision(b'a', b'b') > 1": mod_revision("a", "b") >= 2,
                "value(b'a') != b'1'": value("a") != "1",
            }
            began = cluster.now
            assert list(map(repr, shown.values())) == list(shown)
            assert cluster.now == began, "a repr must not wait for the cluster"
        assert re.fullmatch(r"<Leadership fencing_token=\d+ held>", client.lead("l", repr))
        assert repr(cluster).startswith("<SimulatedCluster nodes=[1] leader=1 now=")


def test_the_repr_of_a_client_shows_its_addresses_and_no_token() -> None:
    async def asynchronous(url: str) -> None:
        async with aio.Client(url) as client:
            assert repr(client.admin) == f"<AsyncAdmin of {address}>"
        assert repr(client) == f"<Client of {address} closed>"

    with LocalCluster(1, secret=True) as cluster:
        url, address = (
            url_of(cluster, add_token(cluster.client(), "a", write="")),
            address_for_client(cluster.address(1, "client")),
        )
        assert repr(cluster) == f"<LocalCluster nodes=[1] running=[1] in {cluster.folder}>"
        with (
            Client(url) as client,
            client.lead_in_background("l", lambda one: one.lost.wait()) as leader,
        ):
            assert repr(client.namespace("s/")) == f"<Client of {address} namespace=b's/'>"
            assert repr(client.admin) == f"<Admin of {address}>"
            cluster.wait_for("it leads", lambda: repr(leader) == "<Leader 'l' leading>")
        asyncio.run(asynchronous(url))


def errors_of_mypy(files: list[Path]) -> Iterator[tuple[str, int, str]]:
    command = [sys.executable, "-m", "mypy", "--strict", "--output=json", *files]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 1, done.stdout + done.stderr
    for error in map(json.loads, done.stdout.splitlines()):
        if error["severity"] == "error":
            yield Path(error["file"]).name, error["line"], error["message"]


def errors_of_pyright(files: list[Path]) -> Iterator[tuple[str, int, str]]:
    # With this option and without these variables, pyright looks for no newer version.
    options = ["--outputjson", "--pythonpath", sys.executable]
    variables = {name: text for name, text in os.environ.items() if "PYRIGHT" not in name}
    command = [sys.executable, "-m", "pyright", *options, *files]
    done = subprocess.run(
        command, cwd=files[0].parent, env=variables, capture_output=True, text=True, check=False
    )
    assert done.returncode == 1, done.stdout + done.stderr
    for error in json.loads(done.stdout)["generalDiagnostics"]:
        yield Path(error["file"]).name, error["range"]["start"]["line"] + 1, error["message"]


@pytest.mark.parametrize("errors_of", [errors_of_mypy, errors_of_pyright])
def test_a_type_checker_accepts_the_readme_and_finds_each_misspelling(
    errors_of: Any, tmp_path: Path
) -> None:
    example = (ROOT / "README.md").read_text().partition("```python\n")[2].partition("```")[0]
    assert "metastore" in example
    (tmp_path / "readme.py").write_text(example)
    (tmp_path / USES.name).write_text(USES.read_text())
    lines = enumerate(USES.read_text().splitlines(), 1)
    wrong = {(USES.name, number) for number, line in lines if line.endswith("  # wrong")}
    errors = list(errors_of(sorted(tmp_path.glob("*.py"))))
    assert [error for error in errors if error[:2] not in wrong] == []
    assert {error[:2] for error in errors} == wrong
