"""JSON lines: every key-value pair can be encoded, and a bad line is refused with the reason."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from metastore.cli.terminal.json_lines import BadLine, decode_line, encode_fields, encode_line
from metastore.cli.terminal.printing import item_fields
from metastore.client.arguments import prefix_range
from metastore.client.results import KeyValue


@given(st.binary(min_size=1), st.binary(), st.integers())
def test_any_key_value_pair_survives_encoding_and_decoding(
    key: bytes, value: bytes, lease: int
) -> None:
    line = encode_line(key, value, lease)
    assert decode_line(line) == (key, value, lease)
    assert b"\n" not in line
    assert encode_line(*decode_line(line)) == line


def test_text_stays_readable_and_other_bytes_become_base64() -> None:
    assert encode_line("ключ".encode(), b"1") == '{"key":"ключ","value":"1"}'.encode()
    assert encode_line(b"\xff", b"\xfe\n") == b'{"key_base64":"/w==","value_base64":"/go="}'
    assert encode_line(b"a", None) == b'{"key":"a"}'


@pytest.mark.parametrize(
    ("line", "words"),
    [
        ("", "not JSON"),
        ("{", "not JSON"),
        ("[" * 100_000, "not an array"),
        ("[1]", "expected an object"),
        ('{"key": "a"}', "one of value and value_base64"),
        ('{"value": "a"}', "one of key and key_base64"),
        ('{"key": "a", "key_base64": "YQ==", "value": "1"}', "one of key"),
        ('{"key": "a", "value": 1}', "value is not a string"),
        ('{"key": "", "value": "1"}', "the key is empty"),
        ('{"key": "a", "value": "1", "ttl": 3}', "unknown field 'ttl'"),
        ('{"key": "a", "value": "1", "lease": "x"}', "lease is not a hexadecimal string"),
        ('{"key": "a", "key": "b", "value": "1"}', "duplicate"),
        ('{"key_base64": "Y", "value": "1"}', "not valid base64"),
        ('{"key_base64": "Y Q==", "value": "1"}', "not valid base64"),
        ('{"key_base64": "é", "value": "1"}', "not valid base64"),
        ('{"key": "\\ud800", "value": "1"}', "surrogate"),
    ],
)
def test_a_line_without_a_valid_pair_is_refused_with_the_reason(line: str, words: str) -> None:
    with pytest.raises(BadLine, match=words):
        decode_line(line.encode())


def test_a_line_that_is_not_utf_8_is_refused() -> None:
    with pytest.raises(BadLine, match="not UTF-8"):
        decode_line(b'{"key": "\xff", "value": "1"}')


@given(st.binary(), st.binary())
def test_the_range_of_a_prefix_holds_exactly_the_keys_that_start_with_it(
    prefix: bytes, key: bytes
) -> None:
    start, end = prefix_range(prefix)
    for one in filter(None, (key, prefix, prefix + key, prefix[:-1] + key)):
        is_within = start <= one and (end == b"\0" or one < end)
        assert is_within == one.startswith(prefix)


def test_a_lease_can_also_be_a_number() -> None:
    line = b'{"key": "a", "value": "1", "lease": %s}'
    assert decode_line(line % b"255") == decode_line(line % b'"ff"') != decode_line(line % b"0")


ETCD_KEY = '{"key":"Zm9v","create_revision":2,"mod_revision":2,"version":1,"value":"YmFy"}'


@pytest.mark.parametrize(
    "line",
    [
        ETCD_KEY,
        ETCD_KEY.replace("}", ',"lease":7587}'),
        ETCD_KEY.replace(',"value":"YmFy"', ""),
        '{"key":"Zm9v","mod_revision":"2","value":"YmFy","lease":"7587"}',
        '{"header":{"revision":2},"kvs":[' + ETCD_KEY + '],"count":1}',
        pytest.param('{"header":{},"kvs":[' + ",".join([ETCD_KEY] * 2000) + "]}", id="long"),
    ],
)
def test_the_json_of_etcd_is_refused_with_the_way_to_import_it(line: str) -> None:
    with pytest.raises(BadLine, match=r"base64.*metastore restore"):
        decode_line(line.encode())


def test_a_line_of_our_own_get_is_not_mistaken_for_one_of_etcd() -> None:
    line = encode_fields(item_fields(KeyValue(b"Zm9v", b"YmFy", 2, 2, 1, 0)))
    assert decode_line(line) == (b"Zm9v", b"YmFy", 0)
