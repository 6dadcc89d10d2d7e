"""Checks of requests that the comparison with a real etcd (test_etcd_kv.py) does not show."""

from typing import Any

import pytest

from metastore.etcd.calls import ApiError, Status
from metastore.etcd.failures import TOO_LARGE
from metastore.etcd.protocol.messages import rpc
from metastore.etcd.services import translation
from metastore.etcd.services.translation import to_put, to_range, to_txn
from metastore.transport.protocol import schema

PUT = rpc.RequestOp(request_put=rpc.PutRequest(key=b"k", value=b"v"))


def refused(translate: Any, request: Any) -> str:
    with pytest.raises(ApiError) as caught:
        translate(request)
    assert caught.value.code is Status.INVALID_ARGUMENT
    return caught.value.message


def put_of(total_bytes: int, **options: Any) -> Any:
    """Returns a put whose message has exactly this size."""
    request = rpc.PutRequest(key=b"k", value=bytes(total_bytes - 100), **options)
    request.value += bytes(total_bytes - request.ByteSize())
    assert request.ByteSize() == total_bytes
    return request


@pytest.mark.parametrize("option", ["sort_order", "sort_target"])
@pytest.mark.parametrize("value", [-1, 9])
def test_an_unknown_sort_option_is_refused(option: str, value: int) -> None:
    request = rpc.RangeRequest(key=b"k", **{option: value})
    assert refused(to_range, request) == schema.INVALID_SORT_OPTION
    inside = rpc.TxnRequest(failure=[rpc.RequestOp(request_range=request)])
    assert refused(to_txn, inside) == schema.INVALID_SORT_OPTION


def test_a_put_of_the_maximum_size_is_accepted_and_one_byte_more_is_refused() -> None:
    # A real etcd has the same limit (see integration/etcd/services/test_etcd_kv.py).
    largest = translation.MESSAGE_BYTES_MAX
    assert to_put(put_of(largest))[1] == b"k"
    assert to_put(put_of(largest, lease=1 << 60, prev_kv=True))[3] == 1 << 60
    assert refused(to_put, put_of(largest + 1)) == TOO_LARGE
    assert refused(to_put, put_of(largest + 1, lease=1 << 60, prev_kv=True)) == TOO_LARGE


def test_the_largest_put_fits_a_request_to_the_node_with_all_its_headers() -> None:
    put = to_put(put_of(translation.MESSAGE_BYTES_MAX))
    as_somebody = (17, "u" * 1000, 1 << 62)
    assert len(schema.encode_request([as_somebody, put])) + 100 < schema.REQUEST_BYTES_MAX


def test_a_transaction_is_serializable_only_if_it_has_only_serializable_reads() -> None:
    old = rpc.RequestOp(request_range=rpc.RangeRequest(key=b"k", serializable=True))
    new = rpc.RequestOp(request_range=rpc.RangeRequest(key=b"k"))
    assert translation.is_serializable(rpc.TxnRequest(success=[old], failure=[old]))
    assert not translation.is_serializable(rpc.TxnRequest(success=[old], failure=[new]))
    assert not translation.is_serializable(rpc.TxnRequest(success=[old, PUT]))
    assert not translation.is_serializable(rpc.TxnRequest())
