"""Tests the headers of requests and the encoding of a status."""

import tracemalloc

import pytest
from hpack import Decoder

from metastore.etcd.calls import ApiError, Caller, Method, Status
from metastore.etcd.grpc.heads import (
    Head,
    InvalidCall,
    Methods,
    error_trailers,
    head_reader,
    timeout_of,
    trailers_only_response,
)
from metastore.etcd.http2.fields import Field, read_fields
from metastore.etcd.http2.requests import RequestMalformed

PUT = "/etcdserverpb.KV/Put"
METHODS = Methods([Method("etcdserverpb.KV", "Put", object, False, False, print)])
CALL = (
    (b":method", b"POST"),
    (b":scheme", b"http"),
    (b":path", PUT.encode()),
    (b"content-type", b"application/grpc"),
)
TIMEOUT = b"grpc-timeout"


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
    assert text in given.error.message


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
    error = ApiError(Status.UNKNOWN, "100 % naïve\n")
    fields = dict(read_fields(Decoder(), error_trailers(error)))
    assert fields == {b"grpc-status": b"2", b"grpc-message": b"100 %25 na%C3%AFve%0A"}
    fields = dict(read_fields(Decoder(), trailers_only_response(error, b"405")))
    assert fields[b":status"] == b"405"


def test_calls_that_differ_only_in_their_deadline_are_parsed_once() -> None:
    reader = head_reader(METHODS, Caller())
    first = reader([*CALL, (TIMEOUT, b"5S")])
    second = reader([*CALL, (TIMEOUT, b"4S")])
    assert second.caller is first.caller
    assert [head.timeout_s for head in (first, second, reader(CALL))] == [5, 4, 0]


def test_a_call_never_gets_the_token_of_an_earlier_call() -> None:
    reader = head_reader(METHODS, Caller())
    for token in ("ann", "ben", "ann"):
        assert reader([*CALL, (TIMEOUT, b"5S"), (b"token", token.encode())]).caller.token == token
    assert reader([*CALL, (TIMEOUT, b"5S")]).caller.token == ""


def test_an_invalid_deadline_is_refused_although_the_other_fields_are_cached() -> None:
    reader = head_reader(METHODS, Caller())
    reader([*CALL, (TIMEOUT, b"5S")])
    assert isinstance(reader([*CALL, (TIMEOUT, b"")]), InvalidCall)
    for fields in (
        [(TIMEOUT, b"5S"), *CALL],
        [*CALL, (TIMEOUT, b"5S\n")],
        [*CALL, (TIMEOUT, b"5S"), (TIMEOUT, b"\n")],
    ):
        with pytest.raises(RequestMalformed):
            reader(fields)


@pytest.mark.parametrize("token_bytes", [1000, 60_000])
def test_the_cached_heads_of_a_connection_take_little_memory(token_bytes: int) -> None:
    reader = head_reader(METHODS, Caller())
    tracemalloc.start()
    try:
        for number in range(200):
            reader([*CALL, (b"token", (b"%d" % number).zfill(token_bytes))])
        assert tracemalloc.get_traced_memory()[0] < 100_000
    finally:
        tracemalloc.stop()
