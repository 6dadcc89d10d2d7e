"""Tests that the renewer deletes keys without an owner, and keeps the keys that are in use."""

import gc
import itertools
import re
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import cache, lru_cache
from typing import Any

import pytest

from integration.simulator.simulated import SimulatedCluster
from metastore import Client, ClientClosed, Lease, OutcomeUnknown, Unavailable, ops
from metastore.client.leases import sweep
from metastore.client.leases.lease_state import LeasedKey, LeaseState
from metastore.client.results import TimeToLive
from metastore.client.tests.failing_requests import fail_next, keys_of
from metastore.transport.protocol.operations import Alarm, AlarmChange


@lru_cache(maxsize=1)
def lease_of(client: Client) -> Lease:
    return client.lease(10)


# Each returns an object for a `with` block, which may have taken its entry already.
RECIPES: dict[str, Callable[[Client], Any]] = {
    "lock": lambda client: client.lock("r"),
    "election": lambda client: client.election("r"),
    "lock with a given lease": lambda client: client.lock("r", lease=lease_of(client)),
    "message": lambda client: client.queue("q", max_attempts=None, retry_delay_s=0).take(0),
    "registration": lambda client: client.registry("r").register("a"),
}
EACH_RECIPE = pytest.mark.parametrize("recipe", RECIPES.values(), ids=list(RECIPES))


@pytest.fixture
def client(simulated: SimulatedCluster) -> Client:
    client = simulated.client()
    client.queue("q").put("a message")
    return client


def held(client: Client) -> list[bytes]:
    return [item.key for item in client.range("", prefix=True).items if item.lease]


def hold(client: Client, recipe: Callable[[Client], Any]) -> Any:
    """Takes an entry without a `with` block."""
    found = recipe(client)
    if hasattr(found, "acquire"):
        return found.acquire()
    getattr(found, "campaign", bool)()
    return found


@EACH_RECIPE
def test_an_acquisition_with_an_unknown_outcome_leaves_no_key(
    simulated: SimulatedCluster, client: Client, recipe: Any
) -> None:
    lease_of(client)  # so that the next request is the acquisition
    fail_next(client, OutcomeUnknown("no reply"), is_applied=True)
    with pytest.raises(OutcomeUnknown):
        hold(client, recipe)
    simulated.run_for(0.2)
    assert held(client) == []


@EACH_RECIPE
def test_a_failed_release_is_repeated(
    simulated: SimulatedCluster, client: Client, recipe: Any
) -> None:
    with suppress(Unavailable), recipe(client):
        fail_next(client, Unavailable("no node"))
    simulated.run_for(0.2)
    assert held(client) == []


def test_a_message_whose_end_failed_is_not_done_twice(
    simulated: SimulatedCluster, client: Client
) -> None:
    with RECIPES["message"](client):  # an error of its end would stop the loop of a worker
        fail_next(client, Unavailable("no node"))
    simulated.run_for(0.2)
    assert keys_of(client) == []


@pytest.mark.parametrize("name", sorted(RECIPES.keys() - {"message"}))
def test_an_entry_stays_if_the_program_drops_its_object(
    simulated: SimulatedCluster, client: Client, name: str
) -> None:
    hold(client, RECIPES[name])
    gc.collect()
    simulated.run_for(30)
    (key,) = held(client)
    client.delete(key)
    simulated.run_for(10)
    assert len(held(client)) == len(client._renewer._pinned) == (name == "registration")


def test_a_dropped_registration_that_its_client_has_replaced_does_not_return(
    simulated: SimulatedCluster, client: Client
) -> None:
    RECIPES["registration"](client)
    with RECIPES["registration"](client):
        simulated.run_for(10)
        assert len(held(client)) == 1
    simulated.run_for(10)
    assert held(client) == []


def test_a_delayed_deletion_spares_a_later_key_with_the_same_lease(client: Client) -> None:
    with RECIPES["registration"](client) as first:
        delayed = first._leased.release_op
    with RECIPES["registration"](client):
        client.batch([delayed])
        assert len(held(client)) == 1


def test_a_dropped_message_returns(simulated: SimulatedCluster, client: Client) -> None:
    with pytest.warns(ResourceWarning, match="garbage collected while held"):
        hold(client, RECIPES["message"])
    simulated.run_for(0.2)
    assert held(client) == []


@pytest.mark.parametrize("has_own_lease", [False, True])
def test_a_write_that_arrives_after_its_caller_has_given_up_is_deleted(
    simulated: SimulatedCluster, client: Client, has_own_lease: bool
) -> None:
    lease = client.lease(10) if has_own_lease else None
    with client.lock("other", lease=lease) as other:
        (lease_id,) = client.admin.leases()
        client.put(b"r/%x-99" % lease_id, "", lease=lease_id)
        client.put("of the program", "", lease=lease)
        simulated.run_for(4)
        assert [key for key in keys_of(client) if not key.startswith(b"_queues/")] == [
            other.key,
            b"of the program",
        ]


def test_the_key_of_a_claim_in_flight_is_no_stray() -> None:
    lease = LeaseState(7, 10, float, is_shared=True)
    leased = LeasedKey(LeaseState(8, 10, float), lease, None)  # type: ignore[arg-type]
    leased.writes_after, lease.leased_keys[leased] = 20, None
    (deletion,) = sweep.reconcile(lease, TimeToLive(25, 9, 10, (b"claim",)))
    assert deletion.compares[1].operand == 21  # only if its mod_revision is less


def test_an_entry_that_is_newer_than_the_list_of_keys_is_not_lost() -> None:
    lease = LeaseState(7, 10, float, is_shared=True)
    leased = LeasedKey(LeaseState(8, 10, float), lease, None)  # type: ignore[arg-type]
    lease.leased_keys[leased] = None
    leased.confirm(b"key", 26)
    assert (sweep.reconcile(lease, TimeToLive(25, 9, 10, ())), leased.is_lost) == ([], False)


@pytest.mark.extended
@pytest.mark.filterwarnings("ignore::ResourceWarning", "ignore:coroutine .* was never awaited")
@pytest.mark.parametrize("name", [*sorted(RECIPES.keys() - {"election"}), "lead"])
def test_ctrl_c_at_any_point_leaves_nothing_held(
    simulated: SimulatedCluster, client: Client, name: str
) -> None:
    """Python runs signal handlers at the start of a function. The tracebacks keep all objects."""
    errors: list[BaseException] = []
    search = cache(
        re.compile("/(recipes/|queues/|leases/|coroutine_runner|cancellation|gate)").search
    )
    lease_of(client)
    for number in itertools.count():
        calls = itertools.count()

        def interrupt(frame: Any, *_: object, calls: Any = calls, number: int = number) -> None:
            is_ours = search(frame.f_code.co_filename)
            # Python would ignore an exception while it closes an unfinished generator expression.
            is_ours = is_ours and frame.f_code.co_name != "<genexpr>"
            if is_ours and not is_in_event(frame) and next(calls) == number:
                raise KeyboardInterrupt(frame.f_code.co_name)

        client.queue("q").put("a message")
        used: Any = None
        entered: Any = None
        sys.settrace(interrupt)
        try:
            if name == "lead":  # covers the election, too
                client.lead("r", lambda _: None)
            else:
                with (used := RECIPES[name](client)) as entered:
                    pass
            break
        except KeyboardInterrupt as error:
            errors.append(error)
            # At the boundaries of the block, the entry belongs to the program.
            if name.startswith("lock"):
                is_at_boundary = entered is not None and entered.is_held
            else:
                edges = ("__enter__", "_begin_block", "held", "_held", "_own", "__exit__")
                is_at_boundary = used is not None and error.args[0] in edges
            if is_at_boundary:
                used.__exit__(None, None, None)
            place = repr(error)
        finally:
            sys.settrace(None)
        simulated.run_for(10)
        assert held(client) == [], place
        assert not client._renewer._pinned, place
        assert not getattr(used, "_blocks", None), place
    assert next(calls) == number, "an interrupt was ignored, and hid the later points"
    assert len(errors) > 20
    errors.clear()
    gc.collect()


def is_in_event(frame: Any) -> bool:
    """Returns whether the frame belongs to a finalizer, or to the renewer with its own thread."""
    while frame is not None and frame.f_code.co_name not in ("step", "__del__"):
        frame = frame.f_back
    return frame is not None


def test_a_shared_lease_without_entries_is_dropped_after_one_ttl(
    simulated: SimulatedCluster, client: Client
) -> None:
    with client.lock("a"), client.registry("r").register("a"), client.lock("b", ttl_s=30):
        simulated.run_for(100)
        assert (len(client.admin.leases()), len(held(client))) == (2, 3)
    simulated.run_for(9)
    assert len(client.admin.leases()) == 2
    simulated.run_for(5)
    assert len(client.admin.leases()) == 1


@EACH_RECIPE
def test_a_revoked_shared_lease_is_replaced_without_an_error(client: Client, recipe: Any) -> None:
    with client.lock("other"):
        pass
    client.admin.revoke(client.admin.leases()[0])
    with recipe(client):
        assert len(held(client)) == 1


@EACH_RECIPE
def test_close_releases_everything_at_once(
    simulated: SimulatedCluster, client: Client, recipe: Any
) -> None:
    kept = hold(client, recipe)
    client.close()
    assert (held(simulated.client()), simulated.client().admin.leases()) == ([], ()), kept
    with pytest.raises(ClientClosed):
        hold(client, recipe)


@pytest.mark.parametrize("name", ["lock", "lock with a given lease", "message"])
def test_close_leaves_what_a_block_still_uses_to_its_ttl(
    simulated: SimulatedCluster, client: Client, name: str
) -> None:
    other, unused = simulated.client(), hold(client, RECIPES["registration"])
    with suppress(ClientClosed), RECIPES[name](client) as used:
        client.close()
        assert not used.is_held
        assert len(held(other)) == 1
        assert unused.key not in held(other)
    simulated.run_for(11)
    assert held(other) == []


def test_a_full_store_serves_locks_and_can_be_emptied_by_its_workers(
    simulated: SimulatedCluster, client: Client
) -> None:
    queue = client.queue("q", max_attempts=2, retry_delay_s=2)
    queue.put("another message")
    alarm = AlarmChange(int(Alarm.NOSPACE), True)
    for end in ("release", "fail", "done", "fail"):
        client.batch([alarm])  # the leader clears it again, because the store is nearly empty
        refused, _ = client.batch([ops.put("k", ""), ops.get("k")], return_errors=True)
        assert "space exceeded" in refused.message  # type: ignore[union-attr]
        with client.lock("r"):
            message = queue.take(timeout_s=5)
            client.batch([alarm])
            getattr(message, end)()
    assert (queue.count(), len(queue.dead_letters())) == (0, 1)
