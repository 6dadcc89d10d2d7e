"""The cost of a request, which every engine reports to a leader before the leader proposes the
request.
"""

import math
import random
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import pytest

from metastore.base.decoding import unpack
from metastore.engines.reading import ranges, response_budget, write_costs
from metastore.engines.reading.response_budget import Kept, ReadUnfinished, ResponseBudget
from metastore.engines.records import OldPage
from metastore.engines.tests.engines_under_test import ALL, read, run, run_each
from metastore.engines.tests.key_spaces import empty_keys
from metastore.transport.protocol import rules
from metastore.transport.protocol.auth_ops import ListUsers, UserAdd
from metastore.transport.protocol.operations import (
    LeaseGrant,
    LeaseRevoke,
    LeaseTimeToLive,
    ListLeases,
    Operation,
)
from metastore.transport.protocol.rules import FRAMING_BYTES
from metastore.transport.protocol.schema import (
    delete_range,
    encode_request,
    put,
    range_,
    txn,
)

GRANT = LeaseGrant(7, 60)


def filled(store: Any) -> Any:
    """Returns the store with three keys, two of them attached to a lease."""
    run_each(store, GRANT, put(b"a", b""), put(b"b", b"", lease=7), put(b"c", b"", lease=7))
    return store


def test_a_delete_costs_only_the_keys_that_it_returns(store: Any, monkeypatch: Any) -> None:
    monkeypatch.setattr(rules, "READ_KEYS_MAX", 2)
    filled(store)
    assert store.cost_of([delete_range(*ALL), LeaseRevoke(7)]) == 0
    assert store.cost_of([delete_range(b"a", b"b", prev_kv=True)]) == 0.5
    assert store.cost_of([delete_range(*ALL, prev_kv=True)]) == math.inf


def test_overlapping_deletes_of_a_transaction_are_charged_once_for_each_key() -> None:
    keys, names, rng = empty_keys(), [bytes([letter]) for letter in b"abcdefghij"], random.Random(1)
    for name in names:
        keys.put(put(name, b""))
    for _ in range(500):
        spans = [(rng.choice(names), rng.choice([*names, b"", b"\0"])) for _ in range(5)]
        deleted = {
            name
            for start, end in spans
            for name in names
            if start <= name and (end == b"\0" or name < (end or start + b"\0"))
        }
        budget = write_costs.WriteBudget()
        deletes = [delete_range(*span, prev_kv=True) for span in spans]
        read = write_costs.records_read(budget, keys.records, deletes)
        assert sorted(one[0] for one in read if not isinstance(one, int)) == sorted(deleted), spans


def test_a_transaction_costs_what_its_more_expensive_branch_does(
    store: Any, monkeypatch: Any
) -> None:
    monkeypatch.setattr(rules, "READ_KEYS_MAX", 8)
    filled(store)
    one, all_ = range_(b"a", b"b"), range_(*ALL)
    nested = txn((), [txn((), [one], [all_])], [one])
    assert store.cost_of([txn((), [one], [all_]), nested]) == 6 / 8


@pytest.mark.parametrize(
    "listing",
    [ListLeases(), LeaseTimeToLive(7, True), ListUsers()],
    ids=["leases", "keys of a lease", "users"],
)
def test_lists_of_leases_or_users_in_a_write_request_have_a_read_cost(
    store: Any, monkeypatch: Any, listing: Operation
) -> None:
    filled(store)
    run_each(store, UserAdd("u", b""))
    one = store.cost_of([put(b"a", b""), listing]) * rules.READ_BYTES_MAX
    assert one > FRAMING_BYTES
    monkeypatch.setattr(rules, "READ_BYTES_MAX", 10 * one)
    assert store.cost_of([put(b"a", b""), *[listing] * 10]) == 1
    assert store.cost_of([put(b"a", b""), *[listing] * 11]) == math.inf


def read_in_slices(
    store: Any, operation: Operation, meanwhile: Callable[[int], None] = lambda _: None
) -> tuple[Any, int]:
    """Repeats the read until its count is finished, and calls `meanwhile` after each slice. Returns
    the result and the number of calls."""
    request, kept = encode_request([operation]), Kept()
    for calls in range(1, 1_000):
        with suppress(ReadUnfinished):
            (result,) = unpack(store.read(request, ResponseBudget(1 << 20, 1_000, kept)))
            return result, calls
        meanwhile(calls)
    raise AssertionError("the count does not end")


def test_a_large_range_is_counted_in_slices_while_clients_write(
    store: Any, monkeypatch: Any
) -> None:
    """One call of the node's loop must not count a million keys."""
    monkeypatch.setattr(ranges, "FEW_CHANGES", 3)
    monkeypatch.setattr(ranges, "FEW_KEYS", 5)
    monkeypatch.setattr(response_budget, "COUNTED_AT_ONCE", 20)
    run(store, *[put(b"%03d" % number, b"") for number in range(200)])
    old = store.revision
    records = store._state.keys.records
    counted, most = records.added_keys, []

    def counting(*arguments: Any) -> Any:
        most.append(arguments[-1])
        return counted(*arguments)

    monkeypatch.setattr(type(records), "added_keys", lambda _, *arguments: counting(*arguments))
    for number in range(50):
        run(store, put(b"%03d+" % number, b""), delete_range(b"%03d" % (number + 100)))

    def write(calls: int) -> None:
        run(store, put(b"%03d-" % calls, b""), delete_range(b"%03d" % calls))
        # The log also counts ranges, which must not replace the unfinished count.
        run(store, *[range_(b"%02d" % first, b"2", limit=1) for first in range(17)])

    result, calls = read_in_slices(store, range_(b"0", b"2", revision=old, limit=1), write)
    assert result[4] == 200
    assert calls >= 100 // 20
    assert max(most) <= 20
    now, _ = read_in_slices(store, range_(b"0", b"2", limit=1), write)
    assert now[4] == len(read(store, range_(b"0", b"2"))[2])


def test_a_page_of_an_old_revision_is_read_in_slices_if_most_keys_are_newer(
    store: Any, monkeypatch: Any
) -> None:
    for limit, value in {"FEW_CHANGES": 3, "FEW_KEYS": 5, "SLICE_VISITS": 10}.items():
        monkeypatch.setattr(ranges, limit, value)
    monkeypatch.setattr(response_budget, "VISITED_AT_ONCE", 20)
    run(store, put(b"100", b"old"), put(b"200", b"old"), put(b"300", b"old"))
    old = store.revision
    run(store, *[put(b"%03d+" % number, b"") for number in range(250)])
    run(store, delete_range(b"0", b"2"))
    pages = [range_(b"0", b"9", revision=old, limit=limit) for limit in (0, 2)]
    result, calls = read_in_slices(store, txn((), pages, ()))
    assert calls >= 250 // 20
    for (_, _, found, has_more, count), expected in zip(result[3], (3, 2), strict=True):
        assert [record[0] for record in found] == [b"100", b"200", b"300"][:expected]
        assert (has_more, count) == (expected == 2, 3)


def test_a_request_that_counts_many_ranges_is_answered(store: Any, monkeypatch: Any) -> None:
    monkeypatch.setattr(response_budget, "COUNTED_AT_ONCE", 10)
    monkeypatch.setattr(ranges, "FEW_CHANGES", 1)
    monkeypatch.setattr(ranges, "FEW_KEYS", 1)
    run(store, *[put(b"%03d" % number, b"") for number in range(600)])
    old = store.revision
    run(store, put(b"x", b""), put(b"y", b""), put(b"z", b""))
    for revision in (0, old):
        counts = [
            range_(b"%02d" % n, b"%02d" % (n + 2), limit=1, revision=revision) for n in range(50)
        ]
        result, calls = read_in_slices(store, txn((), counts, ()))
        assert [one[4] for one in result[3]] == [20] * 50
        assert calls < 50


@pytest.mark.parametrize("few", [(0, 0, 1), (0, 1_000, 3), (1_000, 0, 0)])
def test_a_page_of_an_old_revision_has_the_count_of_that_revision(
    store: Any, monkeypatch: Any, few: tuple[int, int, int]
) -> None:
    """The result must be the same whether the engine counts the keys, the later changes, or both in
    slices.
    """
    changes, keys, at_once = few
    monkeypatch.setattr(ranges, "FEW_CHANGES", changes or 1)
    monkeypatch.setattr(ranges, "FEW_KEYS", keys)
    monkeypatch.setattr(response_budget, "COUNTED_AT_ONCE", at_once)
    for number in range(6):
        run_each(store, put(b"%d" % number, b""), put(b"%d" % (number // 2), b"again"))
        run_each(store, delete_range(b"%d" % (number - 2)))
    for revision in range(1, store.revision + 1):
        whole = read(store, range_(b"1", b"5", revision=revision))
        page, _ = read_in_slices(store, range_(b"1", b"5", revision=revision, limit=1))
        assert page[4] == len(whole[2])


def test_a_range_that_is_read_in_pages_at_an_old_revision_is_read_once(
    store: Any, monkeypatch: Any
) -> None:
    monkeypatch.setattr(ranges, "FEW_CHANGES", 10)
    run(store, *[put(b"%03d" % number, b"") for number in range(200)])
    records, selected = store._state.keys.records, []
    select_at = records.select_at

    def counting(*arguments: Any) -> OldPage:
        found: OldPage = select_at(*arguments)
        selected.extend(found.records)
        return found

    monkeypatch.setattr(type(records), "select_at", lambda _, *arguments: counting(*arguments))
    revision = 0
    for first in range(0, 200, 10):
        page = range_(b"%03d" % first, b"z", limit=10, revision=revision)
        budget = ResponseBudget(1 << 20, 1_000, {})
        (result,) = unpack(store.read(encode_request([page]), budget))
        assert (len(result[2]), result[4]) == (10, 200 - first)
        revision = revision or store.revision
        run_each(store, *[put(b"new", b"")] * 6, *[delete_range(b"%03d" % first)] * 6)
    assert len(selected) <= 2 * 200 + 20
