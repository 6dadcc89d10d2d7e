"""Requests and responses with another implementation of HTTP/2 as the client."""

import random

import h2.events
import h2.settings
import pytest

from metastore.etcd.http2.connection import Flushed, RequestReceived, StreamReset
from metastore.etcd.http2.fields import write_fields
from metastore.etcd.http2.frames import WINDOW_DEFAULT
from metastore.etcd.tests.http2.http2_talk import FIELDS, HEADERS, TRAILERS, Talk


def test_a_request_and_its_response_are_transferred_completely() -> None:
    talk = Talk()
    stream_id = talk.request(b"question", ("x-more", "of it"))
    [opened] = [event for event in talk.events if isinstance(event, RequestReceived)]
    assert (opened.request.method, opened.request.path) == (b"POST", b"/a.Service/Method")
    assert opened.request.fields == ((b"x-more", b"of it"),)
    assert talk.received(stream_id) == b"question"
    assert talk.server.send(stream_id, headers=HEADERS, data=b"answer", trailers=TRAILERS)
    talk.carry()
    assert talk.answered(stream_id) == b"answer"
    assert [type(event) for event in talk.seen[-4:]] == [
        h2.events.ResponseReceived,
        h2.events.DataReceived,
        h2.events.TrailersReceived,
        h2.events.StreamEnded,
    ]
    assert talk.server.streams_count == 0


def test_a_client_sends_a_long_request_only_as_the_server_extends_the_window() -> None:
    talk = Talk()
    stream_id = talk.client.get_next_available_stream_id()
    talk.request()  # another open stream
    stream_id = talk.client.get_next_available_stream_id()
    talk.client.send_headers(stream_id, FIELDS)
    data, sent = random.Random(0).randbytes(500_000), 0
    while sent < len(data):
        size = min(talk.client.local_flow_control_window(stream_id), 16_384, len(data) - sent)
        if not size:
            assert len(talk.received(stream_id)) == sent
            talk.server.widen_window(stream_id, 100_000)
            talk.carry()
            continue
        talk.client.send_data(stream_id, data[sent : sent + size])
        sent += size
        talk.carry()
    assert talk.received(stream_id) == data


def test_long_responses_share_the_window_and_continue_as_the_client_reads() -> None:
    talk = Talk()
    first, second = talk.request(b""), talk.request(b"")
    data = random.Random(0).randbytes(300_000)
    assert not talk.server.send(first, headers=HEADERS, data=data, trailers=TRAILERS)
    assert not talk.server.send(second, headers=HEADERS, data=data[::-1], trailers=TRAILERS)
    talk.carry()
    assert len(talk.answered(first)) == WINDOW_DEFAULT  # the window of the connection
    talk.read()
    assert Flushed(first) not in talk.events
    assert talk.answered(second), "the second stream must get a share of the window"
    while talk.server.streams_count:
        talk.read()
    assert (talk.answered(first), talk.answered(second)) == (data, data[::-1])
    assert Flushed(first) in talk.events
    assert Flushed(second) in talk.events


@pytest.mark.parametrize("size", [0, 1024, 8192])
def test_a_client_can_change_its_hpack_table_size(size: int) -> None:
    talk = Talk()
    stream_id = talk.request(b"")
    talk.client.update_settings({h2.settings.SettingCodes.HEADER_TABLE_SIZE: size})
    talk.carry()
    talk.server.send(stream_id, headers=HEADERS, data=b"answer", trailers=TRAILERS)
    talk.carry()
    assert talk.answered(stream_id) == b"answer"


def test_nothing_is_sent_on_a_stream_after_the_client_has_reset_it() -> None:
    talk = Talk()
    stream_id = talk.request(b"")
    talk.client.reset_stream(stream_id)
    talk.carry()
    assert talk.events[-1] == StreamReset(stream_id)
    assert talk.server.send(stream_id, headers=HEADERS, data=b"x" * 100_000, trailers=TRAILERS)
    assert talk.server.take_output() == b""


def test_a_response_before_the_end_of_its_request_resets_the_stream_without_an_error() -> None:
    talk = Talk()
    stream_id = talk.client.get_next_available_stream_id()
    talk.client.send_headers(stream_id, FIELDS)
    talk.carry()
    talk.server.send(stream_id, trailers=write_fields([(b":status", b"200")]))
    talk.carry()
    assert isinstance(talk.seen[-1], h2.events.StreamReset)
    assert talk.seen[-1].error_code == 0


def test_large_header_fields_are_received_and_sent_in_several_frames() -> None:
    talk = Talk(fields_bytes_max=100_000)
    stream_id = talk.request(None, ("token", "t" * 50_000))
    [opened] = [event for event in talk.events if isinstance(event, RequestReceived)]
    assert opened.request.fields == ((b"token", b"t" * 50_000),)
    large = write_fields([(b":status", b"200"), (b"x-large", b"v" * 40_000)])
    talk.server.send(stream_id, headers=large, trailers=TRAILERS)
    talk.carry()
    assert any(isinstance(event, h2.events.ResponseReceived) for event in talk.seen)
