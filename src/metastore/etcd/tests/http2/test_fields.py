"""Header fields, tested with another implementation of HPACK and with malformed blocks."""

import random

import pytest
from hpack import Decoder, Encoder

from metastore.etcd.http2.fields import FieldsInvalid, HpackDecoder, write_fields
from metastore.etcd.http2.huffman import HuffmanInvalid, decode

PLENTY = 1 << 20


@pytest.mark.parametrize("seed", range(10))
def test_fields_of_another_hpack_encoder_are_decoded_with_any_table_size(seed: int) -> None:
    rng = random.Random(seed)
    encoder, reader = Encoder(), HpackDecoder()
    names = [b":path", b"accept", b"token", b"grpc-timeout", b"x-long-name-of-a-field"]
    for _ in range(200):
        if rng.random() < 0.1:
            encoder.header_table_size = rng.choice((0, 60, 300, 4096))
        fields = [
            (rng.choice(names), rng.randbytes(rng.choice((0, 3, 200))))
            for _ in range(rng.randrange(8))
        ]
        block = encoder.encode(fields, huffman=rng.random() < 0.7)
        assert reader.read(block, PLENTY) == fields


@pytest.mark.parametrize("size", [0, 126, 127, 128, 300, 20_000])
def test_encoded_fields_are_decoded_by_another_hpack_implementation(size: int) -> None:
    fields = [(b":status", b"200"), (b"x" * max(1, size), b"v" * size), (b"grpc-status", b"0")]
    decoder = Decoder(max_header_list_size=PLENTY)
    assert [tuple(field) for field in decoder.decode(write_fields(fields), raw=True)] == fields


@pytest.mark.parametrize(
    "block",
    [
        b"\x80",  # index 0
        b"\xff\x00",  # index 127, which does not exist
        b"\xff\xff\xff\xff\xff\xff\x0f",  # an index that is too large
        b"\xff\x80",  # an incomplete number
        b"\x82\x3f\xe1\x1f",  # a table size update after a field
        b"\x3f\xe2\x1f",  # a larger table than the decoder allows
        b"\x00",  # no name
        b"\x00\x05ab",  # a name that is cut off
        b"\x00\x01a",  # no value
        b"\x00\x81\x00\x01a",  # Huffman: padding that does not consist of ones
        b"\x00\x84\xff\xff\xff\xff\x01a",  # Huffman: the end-of-string code inside a string
    ],
)
def test_malformed_header_blocks_are_refused(block: bytes) -> None:
    with pytest.raises(FieldsInvalid):
        HpackDecoder().read(block, PLENTY)


def test_too_large_fields_are_dropped_but_still_added_to_the_hpack_table() -> None:
    encoder, reader = Encoder(), HpackDecoder()
    large = (b"token", b"t" * 1000)
    assert reader.read(encoder.encode([large, (b"a", b"b")]), 500) is None
    assert reader.read(encoder.encode([large]), PLENTY) == [large]


def test_a_small_header_block_cannot_expand_beyond_the_size_limit() -> None:
    """The table has one field of 4 kB. Each byte of the block refers to this field."""
    reader = HpackDecoder()
    reader.read(b"\x40\x01a\x7f\xa1\x1e" + b"v" * 4000, PLENTY)
    assert reader.read(b"\xbe" * 60_000, 64 << 10) is None


def test_huffman_coded_values_can_contain_every_byte() -> None:
    everything = bytes(range(256)) * 2
    block = Encoder().encode([(b"a", everything)], huffman=True)
    assert HpackDecoder().read(block, PLENTY) == [(b"a", everything)]


def test_huffman_padding_of_more_than_seven_bits_is_refused() -> None:
    assert decode(b"\x07") == b"0"
    with pytest.raises(HuffmanInvalid):
        decode(b"\x07\xff")
