"""Every call that takes a collection or a name, with a reused list, a generator and a string enum.

Each call either works or raises at once. The rows run with both clients, against a real node.
"""

import asyncio
import inspect
from collections.abc import AsyncIterable, AsyncIterator, Callable, Iterable, Iterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from enum import Enum
from pathlib import Path
from typing import Any

import kombu
import pytest

import metastore
import metastore.integrations.celery
from metastore import (
    BatchError,
    Client,
    InvalidRequest,
    SettingsInvalid,
    aio,
    members,
    ops,
    version,
)
from metastore.testing import LocalCluster
from metastore.testing.waiting import WAIT_S, eventually
from metastore.transport.encryption.curve_keys import new_keys

CLIENTS = {"threads": Client, "asyncio": aio.Client}
PUTS = (ops.put("a", "1"), ops.put("b", "2"))
type Row = Callable[..., Any]


@pytest.fixture(scope="module")
def node() -> Iterator[LocalCluster]:
    with LocalCluster(1, settings={"sync": "never"}) as cluster:
        yield cluster


@pytest.fixture
def observer(node: LocalCluster) -> Iterator[Client]:
    """Returns a second client of the store, which is empty."""
    with Client(node.endpoints, timeout_s=WAIT_S) as client:
        client.delete("", prefix=True)
        yield client


@pytest.fixture
def run(client_kind: str, node: LocalCluster, observer: Client) -> Row:
    """Returns a function that calls a row with a new client, and returns the row's result."""

    async def main(row: Row, *arguments: object) -> Any:
        async with entered(CLIENTS[client_kind](node.endpoints, timeout_s=WAIT_S)) as store:
            return await result(row(store, *arguments))

    return lambda *arguments: asyncio.run(main(*arguments))


def table(rows: dict[str, Row]) -> pytest.MarkDecorator:
    """Runs a test for each row and each client. Only the threaded client has pipelines."""
    cases = [
        pytest.param(kind, row, id=f"{kind}-{name}")
        for name, row in rows.items()
        for kind in CLIENTS
        if kind == "threads" or not name.startswith("pipeline")
    ]
    return pytest.mark.parametrize(("client_kind", "row"), cases)


def by_name(*rows: Row) -> dict[str, Row]:
    return {row.__name__: row for row in rows}


async def result(returned: Any) -> Any:
    return await returned if inspect.isawaitable(returned) else returned


@asynccontextmanager
async def entered(manager: Any) -> AsyncIterator[Any]:
    if isinstance(manager, AbstractAsyncContextManager):
        async with manager as value:
            yield value
    else:
        with manager as value:
            yield value


async def first(items: Any) -> Any:
    return await anext(aiter(items)) if isinstance(items, AsyncIterable) else next(iter(items))


async def keys(store: Any) -> list[bytes]:
    return [item.key for item in await result(store.range("", prefix=True))]


# Collections. A row passes its call and the items to `call`, and then checks the effect.


async def with_reused_list(function: Row, items: Iterable[object]) -> Any:
    """Clears the list as soon as the call has returned, or its coroutine has begun to wait."""
    reused = list(items)
    returned = function(reused)
    if inspect.iscoroutine(returned):
        asyncio.get_running_loop().call_soon(reused.clear)
    else:
        reused.clear()
    return await result(returned)


async def with_generator(function: Row, items: Iterable[object]) -> Any:
    return await result(function(item for item in items))


async def batch(store: Any, call: Row) -> None:
    assert len(await call(store.batch, PUTS)) == 2
    assert await keys(store) == [b"a", b"b"]


async def failing_batch(store: Any, call: Row) -> None:
    refused = ops.put("c", "", lease=404)
    with pytest.raises(BatchError) as caught:
        await call(store.batch, [*PUTS, refused])
    assert [failure.operations for failure in caught.value.failures] == [[refused]]


async def pipeline_batch(store: Any, call: Row) -> None:
    with store.pipeline() as pipeline:
        await call(pipeline.batch, PUTS)
    assert await keys(store) == [b"a", b"b"]


async def pipeline_txn(store: Any, call: Row) -> None:
    with store.pipeline() as pipeline:
        await call(lambda puts: pipeline.txn([], puts), PUTS)
    assert await keys(store) == [b"a", b"b"]


async def txn_compares(store: Any, call: Row) -> None:
    assert not await call(store.txn, [version("a") == 1])


async def txn_success(store: Any, call: Row) -> None:
    await call(lambda puts: store.txn([], puts), PUTS)
    assert await keys(store) == [b"a", b"b"]


async def txn_failure(store: Any, call: Row) -> None:
    await call(lambda puts: store.txn(version("a") == 1, [], puts), PUTS)
    assert await keys(store) == [b"a", b"b"]


async def ops_txn(store: Any, call: Row) -> None:
    operation = await call(lambda puts: ops.txn([], puts), PUTS)
    await result(store.batch([operation]))
    assert await keys(store) == [b"a", b"b"]


async def put_json(store: Any, call: Row) -> None:
    await call(lambda numbers: store.put("a", json=numbers), [1, 2])
    assert await result(store.get_json("a")) == [1, 2]


async def pipeline_put_json(store: Any, call: Row) -> None:
    with store.pipeline() as pipeline:
        await call(lambda numbers: pipeline.put("a", json=numbers), [1, 2])
    assert store.get_json("a") == [1, 2]


async def queue_put_json(store: Any, call: Row) -> None:
    queue = store.queue("mails")
    message_id = await call(lambda numbers: queue.put(json=numbers), [1, 2])
    assert (await result(queue.message(message_id))).json() == [1, 2]


async def queue_with_message(store: Any) -> Any:
    queue = store.queue("mails")
    await result(queue.put("hello"))
    return queue


async def done_many(store: Any, call: Row) -> None:
    queue = await queue_with_message(store)
    assert await call(queue.done_many, await result(queue.take_many(1))) == []
    assert await result(queue.count()) == 0


async def take_many_done(store: Any, call: Row) -> None:
    queue = await queue_with_message(store)
    await call(lambda taken: queue.take_many(1, 0, done=taken), await result(queue.take_many(1)))
    assert await result(queue.count()) == 0


async def take_many_others(store: Any, call: Row) -> None:
    queue = await queue_with_message(store)
    empty = store.queue("empty")
    taken = await call(lambda queues: empty.take_many(1, WAIT_S, others=queues), [queue])
    assert [message.text for message in taken] == ["hello"]


class Echo:
    """A state machine that returns each command."""

    def apply(self, command: object) -> object:
        return command

    def snapshot(self) -> None: ...

    def restore(self, state: None) -> None: ...


async def machine_command(store: Any, call: Row) -> None:
    assert await call(store.state_machine("echo", Echo()).apply, [1, 2]) == [1, 2]


async def member_change(store: Any, call: Row) -> None:
    (before,) = await result(store.admin.members())
    change = members.update(1, priority=before.priority + 1)
    (after,) = await call(store.admin.member_change, [change])
    assert after.priority == before.priority + 1


async def watch_exclude(store: Any, call: Row) -> None:
    async with entered(await call(lambda kinds: store.watch("a", exclude=kinds), ["put"])) as watch:
        await result(store.batch([*PUTS, ops.delete("a")]))
        assert (await result(watch.get(WAIT_S))).kind == "delete"


def add_token(store: Any, user: str = "ann", **options: object) -> Any:
    return store.admin.token_add(user, new_keys().public, **options)


async def token_read(store: Any, call: Row) -> None:
    token = await call(lambda prefixes: add_token(store, read=prefixes), ["a/", "b/"])
    assert list(map(str, token.read)) == ["a/*", "b/*"]


async def token_write(store: Any, call: Row) -> None:
    token = await call(lambda prefixes: add_token(store, write=prefixes), ["c/", "d/"])
    assert list(map(str, token.write)) == ["c/*", "d/*"]


async def token_fingerprints(store: Any, call: Row) -> None:
    token = await call(lambda given: add_token(store, read="", fingerprints=given), ["0123abcd"])
    assert token.fingerprints == ("0123abcd",)


async def client_endpoints(store: Any, call: Row) -> None:
    (member,) = await result(store.admin.members())
    other = await call(lambda given: type(store)(given, timeout_s=WAIT_S), [member.address])
    await result(other.batch(PUTS))
    await result(other.close())
    assert await keys(store) == [b"a", b"b"]


TAKE_LISTS = by_name(
    batch,
    failing_batch,
    pipeline_batch,
    pipeline_txn,
    txn_compares,
    txn_success,
    txn_failure,
    ops_txn,
    put_json,
    pipeline_put_json,
    queue_put_json,
    done_many,
    take_many_done,
    take_many_others,
    machine_command,
    member_change,
)
TAKE_ITERABLES = by_name(
    watch_exclude, token_read, token_write, token_fingerprints, client_endpoints
)


@table(TAKE_LISTS | TAKE_ITERABLES)
def test_a_list_can_be_reused_after_the_call(run: Row, row: Row) -> None:
    run(row, with_reused_list)


@table(TAKE_ITERABLES)
def test_a_generator_works_like_a_list(run: Row, row: Row) -> None:
    run(row, with_generator)


@table(TAKE_LISTS)
def test_a_generator_is_refused_at_once_where_a_list_is_required(run: Row, row: Row) -> None:
    async def expect_refusal(function: Row, items: Iterable[object]) -> Any:
        with pytest.raises(InvalidRequest, match=r"a list|generator"):
            await with_generator(function, items)
        return await result(function(list(items)))  # the refusal must not spoil a second attempt

    run(row, expect_refusal)


@pytest.mark.parametrize("open_store", [metastore.open, aio.open], ids=list(CLIENTS))
@pytest.mark.parametrize("option", ["members", "join"])
def test_open_refuses_a_generator_of_addresses(
    tmp_path: Path, open_store: Row, option: str
) -> None:
    opening = with_generator(lambda given: open_store(tmp_path, **{option: given}), ["127.0.0.1"])
    with pytest.raises(SettingsInvalid, match="a list of str"):
        asyncio.run(opening)


# Names


class Name(str, Enum):  # noqa: UP042
    """Unlike a StrEnum, its member becomes "Name.MAIL" in an f-string."""

    MAIL = "mail"


def do_nothing(store: Any) -> Row:
    """Returns a callback of the kind that this client expects."""

    async def coroutine_function(_: object) -> None: ...

    return coroutine_function if isinstance(store, aio.Client) else lambda _: None


async def consume(store: Any, name: str) -> None:
    queue = store.queue("mail")
    await result(queue.put(""))
    store.queue(name).consume(do_nothing(store))
    async with asyncio.timeout(WAIT_S):
        while await result(queue.count()):
            await asyncio.sleep(0.01)


WRITES: dict[str, Row] = {
    "put": lambda store, name: store.put(name, name),
    "pipeline_put": lambda store, name: store.pipeline().put(name, name).result(),
    "ops_put_next": lambda store, name: store.batch([ops.put_next(name, name)]),
    "ops_add": lambda store, name: store.batch([ops.add(name)]),
    "ops_enqueue": lambda store, name: store.batch([ops.enqueue(name, json={name: name})]),
    "ops_hit": lambda store, name: store.batch([ops.hit(name, name, window_s=60)]),
    "namespace": lambda store, name: store.namespace(name).put("a", ""),
    "counter": lambda store, name: store.counter(name).add(1),
    "lock": lambda store, name: store.lock(name).acquire(),
    "semaphore": lambda store, name: store.semaphore(name, 2).acquire(),
    "election": lambda store, name: store.election(name, value=name).campaign(),
    "rate_limit": lambda store, name: store.rate_limit(name, 1, per_s=1).acquire(),
    "barrier": lambda store, name: store.barrier(name, 1).wait(),
    "registry": lambda store, name: store.registry(name).register(name, name),
    "state_machine": lambda store, name: store.state_machine(name, Echo()).apply(1),
    "queue": lambda store, name: store.queue(name).put(name),
    "consume": consume,
    "lead": lambda store, name: store.lead(name, do_nothing(store), value=name),
    "lead_in_background": lambda store, name: store.lead_in_background(name, do_nothing(store)),
    "every": lambda store, name: store.every(3600, do_nothing(store), name=name),
    "once": lambda store, name: store.once(name, do_nothing(store)),
}


@table(WRITES)
def test_a_string_enum_is_stored_as_its_value(run: Row, row: Row, observer: Client) -> None:
    with observer.watch("", prefix=True, exclude="delete") as watch:

        async def write(store: Any) -> Any:
            _held = await result(row(store, Name.MAIL))
            return await asyncio.to_thread(watch.get, WAIT_S)

        written = [run(write).item]
        observer.put("end", "")
        while (item := watch.get(WAIT_S).item).key != b"end":
            written.append(item)
    assert any(b"mail" in item.key for item in written)
    assert not [item for item in written if b"MAIL" in item.key + item.value]


async def mirror_prefix(store: Any, name: str) -> Any:
    async with entered(store.mirror(name)) as mirror:
        return len(mirror)


async def mirror_key(store: Any, name: str) -> Any:
    async with entered(store.mirror("")) as mirror:
        return name in mirror and mirror.get(name) == mirror[name]


async def watch_key(store: Any, name: str) -> Any:
    async with entered(store.watch(name)) as watch:
        await result(store.delete("mail"))
        return await result(watch.get(WAIT_S))


async def job(store: Any, name: str) -> Any:
    await result(store.once("mail", do_nothing(store)))
    return await result(store.job(name).info())


async def token_user(store: Any, name: str) -> Any:
    token = await result(add_token(store, name, read=name))
    assert (token.user, str(*token.read)) == ("mail", "mail*")
    await result(store.admin.token_revoke(name))
    return token not in await result(store.admin.tokens())


# Each row returns a true value if it has found what is stored under the name "mail".
LOOKUPS: dict[str, Row] = {
    "get": lambda store, name: store.get(name),
    "get_text": lambda store, name: store.get_text(name),
    "get_json": lambda store, name: store.get_json(name),
    "range": lambda store, name: store.range(name, prefix=True),
    "prefix_range": lambda store, name: store.range(*metastore.prefix_range(name)),
    "scan": lambda store, name: first(store.scan(name, prefix=True)),
    "delete": lambda store, name: store.delete(name),
    "delete_range": lambda store, name: store.delete_range(name, prefix=True),
    "comparison": lambda store, name: store.txn(version(name) == 1),
    "pipeline_get": lambda store, name: store.pipeline().get(name).result(),
    "pipeline_delete": lambda store, name: store.pipeline().delete(name).result(),
    **by_name(mirror_prefix, mirror_key, watch_key, job, token_user),
}


@table(LOOKUPS)
def test_a_string_enum_is_looked_up_by_its_value(run: Row, row: Row, observer: Client) -> None:
    observer.put("mail", "1")
    assert run(row, Name.MAIL)


@pytest.mark.parametrize("exchange_type", ["direct", "topic"])
def test_celery_routes_by_the_value_of_a_string_enum(
    node: LocalCluster, observer: Client, exchange_type: str
) -> None:
    queue = kombu.Queue(Name.MAIL, kombu.Exchange(Name.MAIL, exchange_type), Name.MAIL)
    options = {"secret_url": node.endpoints[0]}
    with kombu.Connection("metastore://", transport_options=options) as connection:
        connection.Producer().publish("hello", Name.MAIL, exchange=queue.exchange, declare=[queue])
        assert kombu.Queue("mail")(connection).get(no_ack=True).payload == "hello"


def test_a_scheduler_is_named_by_the_value_of_a_string_enum(observer: Client) -> None:
    from apscheduler.schedulers.background import BackgroundScheduler

    from metastore.integrations.apscheduler import LeaderJobStore

    scheduler = BackgroundScheduler(jobstores={"default": LeaderJobStore(observer, Name.MAIL)})
    scheduler.start()
    try:
        items = eventually("the scheduler campaigns", lambda: observer.range("", prefix=True))
    finally:
        scheduler.shutdown()
    assert items[0].key.startswith(b"mail/")
