"""Tests the headers of requests and the encoding of a status."""

import pytest
from hpack import Decoder

from metastore.etcd.calls import ApiError, Caller, Status
from metastore.etcd.grpc.heads import (
    Head,
    InvalidCall,
    Methods,
    failure_block,
    head_reader,
    refusal_block,
    timeout_of,
)
from metastore.etcd.http2.fields import Field, read_fields

PUT = "/etcdserverpb.KV/Put"


def read(*more: Field, method: bytes = b"POST") -> Head | InvalidCall:
    fields = [(b":method", method), (b":scheme", b"http"), (b":path", PUT.encode())]
    return head_reader(Methods(()), Caller())(
        [*fields, (b"content-type", b"application/grpc"), *more]
    )


@pytest.mark.parametrize(
    ("given", "status", "text"),
    [
        (read(method=b"GET"), b"405", "invalid method 'GET'"),
        (read(), b"200", "unknown service etcdserverpb.KV"),
    ],
)
def test_a_wrong_http_method_or_service_is_refused(
    given: Head | InvalidCall, status: bytes, text: str
) -> None:
    assert isinstance(given, InvalidCall)
    assert given.http_status == status
    assert text in given.fault.message


@pytest.mark.parametrize(
    ("text", "seconds"), [(b"5S", 5.0), (b"2H", 7200.0), (b"250m", 0.25), (b"99999999n", 0.1)]
)
def test_a_timeout_header_is_converted_to_seconds(text: bytes, seconds: float) -> None:
    assert timeout_of(text) == pytest.approx(seconds, rel=1e-3)


@pytest.mark.parametrize("text", [b"", b"5", b"S", b"-1S", b"123456789S", b"5x"])
def test_a_malformed_timeout_header_is_refused(text: bytes) -> None:
    with pytest.raises(ApiError, match="malformed grpc-timeout"):
        timeout_of(text)


def test_an_error_text_is_percent_encoded_in_the_grpc_message_header() -> None:
    fault = ApiError(Status.UNKNOWN, "100 % naïve\n")
    fields = dict(read_fields(Decoder(), failure_block(fault)))
    assert fields == {b"grpc-status": b"2", b"grpc-message": b"100 %25 na%C3%AFve%0A"}
    fields = dict(read_fields(Decoder(), refusal_block(fault, b"405")))
    assert fields[b":status"] == b"405"
