"""Tests how messages are reassembled from pieces, decompressed, and limited in size."""

import gzip
import tracemalloc
import zlib
from collections.abc import Callable

import pytest

from metastore.etcd.calls import ApiError, Status
from metastore.etcd.grpc.framing import MessageReader, framed
from metastore.etcd.limits import message_bytes_max


def packed(message: bytes) -> bytes:
    return b"\x01" + len(message).to_bytes(4, "big") + message


@pytest.mark.parametrize("size", [1, 2, 5, 6, 100, 1000])
def test_messages_are_reassembled_from_pieces_of_any_size(size: int) -> None:
    messages = [b"", b"a", b"b" * 300, b"c"]
    data = b"".join(map(framed, messages))
    reader, found = MessageReader(b"identity", message_bytes_max()), list[bytes]()
    for place in range(0, len(data), size):
        found += reader.feed(data[place : place + size])
    assert found == messages
    assert (reader.buffered_bytes, reader.missing_bytes) == (0, 0)


@pytest.mark.parametrize(
    ("encoding", "pack"), [(b"gzip", gzip.compress), (b"deflate", zlib.compress)]
)
def test_compressed_messages_are_decompressed(
    encoding: bytes, pack: Callable[[bytes], bytes]
) -> None:
    assert MessageReader(encoding, message_bytes_max()).feed(packed(pack(b"k" * 1000))) == [
        b"k" * 1000
    ]


@pytest.mark.parametrize(
    ("encoding", "message", "code"),
    [
        (b"identity", b"k", Status.INTERNAL),
        (b"gzip", b"no gzip", Status.INTERNAL),
        (b"gzip", gzip.compress(bytes(2 * message_bytes_max())), Status.RESOURCE_EXHAUSTED),
    ],
    ids=["packed without an encoding", "rubbish", "a bomb"],
)
def test_invalid_or_too_large_compressed_messages_are_refused(
    encoding: bytes, message: bytes, code: Status
) -> None:
    with pytest.raises(ApiError) as caught:
        MessageReader(encoding, message_bytes_max()).feed(packed(message))
    assert caught.value.code == code


def test_a_decompression_bomb_uses_only_a_limited_amount_of_memory() -> None:
    bomb = packed(gzip.compress(bytes(50 * message_bytes_max())))
    tracemalloc.start()
    with pytest.raises(ApiError):
        MessageReader(b"gzip", message_bytes_max()).feed(bomb)
    _, peak_bytes = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert peak_bytes < 5 * message_bytes_max()


def test_a_too_large_message_is_refused_before_its_data_arrive() -> None:
    with pytest.raises(ApiError, match=r"larger than max \(4294967295 vs"):
        MessageReader(b"identity", message_bytes_max()).feed(b"\0\xff\xff\xff\xff")


def test_an_announced_size_does_not_count_as_buffered() -> None:
    reader = MessageReader(b"identity", message_bytes_max())
    reader.feed(framed(bytes(100_000))[:15])
    assert (reader.buffered_bytes, reader.missing_bytes) == (15, 99_990)
