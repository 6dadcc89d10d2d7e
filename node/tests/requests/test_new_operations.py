"""A leader proposes no operation at which a member of an earlier release would stop."""

import pytest

from metastore.engines.store import Store
from metastore.engines.tests.extended_messages import message
from metastore.node.tests.driven_node import Runtime, ask, errors, put, results
from metastore.transport.protocol import schema, versions
from metastore.transport.protocol.envelope import ErrorCode
from metastore.transport.protocol.operations import DeleteRange, ExtendedCancel, Operation, Txn

DELETE = schema.delete_range(b"k1")


def transaction(*, otherwise: Operation) -> Operation:
    return Txn((), (), (otherwise,))


@pytest.fixture(autouse=True)
def next_release(monkeypatch: pytest.MonkeyPatch) -> None:
    """Treats the delete as the new operation of a release that no member has registered yet."""
    monkeypatch.setattr(versions, "CLUSTER_VERSION_MAX", 2)
    monkeypatch.setattr(DeleteRange, "cluster_version", 2)


@pytest.mark.parametrize(
    "operation", [DELETE, transaction(otherwise=transaction(otherwise=DELETE))]
)
def test_an_operation_of_a_later_cluster_version_does_not_reach_the_log(
    alone: Runtime, operation: Operation
) -> None:
    last_index = alone.core.last_index
    ask(alone, 1, schema.encode_request([operation, schema.put(b"k", b"v")]))
    alone.settle()
    [refused] = errors(alone)
    assert (refused.code, alone.core.last_index) == (ErrorCode.UNAVAILABLE, last_index)
    assert "requires cluster version 2" in refused.message
    assert refused.message.endswith("`metastore member remove`: 1")


def test_earlier_operations_are_served_during_an_upgrade(alone: Runtime) -> None:
    ask(alone, 1, put(1))
    alone.settle()
    assert results(alone) == [1]


@pytest.mark.parametrize(("needed", "is_refused"), [(2, False), (3, True)])
def test_a_store_that_has_tags_admits_their_version_and_no_later_one(
    alone: Runtime, monkeypatch: pytest.MonkeyPatch, needed: int, is_refused: bool
) -> None:
    monkeypatch.setattr(Store, "has_tags", True)
    monkeypatch.setattr(DeleteRange, "cluster_version", needed)
    last_index = alone.core.last_index
    ask(alone, 1, schema.encode_request([DELETE]))
    alone.settle()
    assert (alone.core.last_index == last_index) == is_refused


@pytest.mark.parametrize("has_properties", [False, True])
@pytest.mark.parametrize(
    "operation", [message(), transaction(otherwise=message()), ExtendedCancel(b"q/", b"", b"", 0)]
)
def test_properties_need_cluster_version_3_unless_the_store_has_some(
    alone, monkeypatch, operation, has_properties
):
    monkeypatch.setattr(Store, "has_tags", True)
    if has_properties:  # as if an earlier leader had admitted them
        alone.store._state.keys.has_properties = True
    ask(alone, 1, schema.encode_request([operation]))
    alone.settle()
    if has_properties:
        assert results(alone) == [1]
    else:
        assert errors(alone)[0].message.startswith(f"{versions.REFUSAL} 3,")
