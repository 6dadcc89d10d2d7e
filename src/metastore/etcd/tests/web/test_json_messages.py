"""Messages as JSON, with all quirks of etcd's gateway. Each quirk was compared with a real one."""

import json
import re
from typing import Any

import pytest

from metastore.etcd.protocol.messages import mvcc, rpc
from metastore.etcd.web import json_messages
from metastore.etcd.web.json_messages import (
    DEPTH_MAX,
    UNFINISHED,
    JsonInvalid,
    JsonStream,
    first_value,
    to_json,
    to_message,
)


def ranged(text: str) -> Any:
    return to_message(rpc.RangeRequest, first_value(text))


def txn(text: str) -> Any:
    return to_message(rpc.TxnRequest, first_value(text))


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("", {}),
        ("null", {}),
        ("{}", {}),
        ('{"key":"YQ=="}', {"key": b"a"}),
        ('{"key":"YQ==","limit":"5","revision":6}', {"key": b"a", "limit": 5, "revision": 6}),
        ('{"limit":" 5 "}', {"limit": 5}),
        ('{"limit":-7}', {"limit": -7}),
        ('{"limit":"9223372036854775807"}', {"limit": 9223372036854775807}),
        ('{"key":null,"limit":null,"keys_only":null,"sort_order":null}', {}),
        ('{"range_end":"YQ==","keys_only":true}', {"range_end": b"a", "keys_only": True}),
        ('{"rangeEnd":"YQ==","keysOnly":true}', {"range_end": b"a", "keys_only": True}),
        ('{"range_end":"YQ==","rangeEnd":"Yg=="}', {"range_end": b"b"}),
        ('{"Key":"YQ==","unknown":[1,{"x":1.5}]}', {}),
        ('{"key":"YQ==","key":"Yg=="}', {"key": b"b"}),
        ('{"key":"Y\\r\\nQ=="}', {"key": b"a"}),
        ('{"key":"YR=="}', {"key": b"a"}),
        ('{"key":"+/8="}', {"key": b"\xfb\xff"}),
        ('{"key":"-_8="}', {"key": b"\xfb\xff"}),
        ('{"key":"YQ","range_end":"-_8"}', {"key": b"a", "range_end": b"\xfb\xff"}),
        ('{"limit":60.0,"revision":-1.5e1}', {"limit": 60, "revision": -15}),
        ('{"limit":0e999999999}', {}),
        ('{"key":[97,98]}', {"key": b"ab"}),
        ('{"key":""}', {}),
        ('{"sort_order":"DESCEND","sortTarget":1}', {"sort_order": 2, "sort_target": 1}),
        ('{"sort_order":77}', {"sort_order": 77}),
    ],
)
def test_json_is_converted_to_the_same_message_as_in_etcd(
    text: str, expected: dict[str, Any]
) -> None:
    assert ranged(text) == rpc.RangeRequest(**expected)


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("[]", "cannot unmarshal array"),
        ("5", "cannot unmarshal number"),
        ('"text"', "cannot unmarshal string"),
        ("true", "cannot unmarshal bool"),
        ('{"key":"not base64!"}', "illegal base64"),
        ('{"key":"Y"}', "illegal base64"),
        ('{"key":"YQ="}', "illegal base64"),
        ('{"key":"_+8="}', "illegal base64"),
        ('{"key":"YQ==YQ=="}', "illegal base64"),
        ('{"key":"\u00e4"}', "illegal base64"),
        ('{"key":5}', "cannot unmarshal number"),
        ('{"key":[256]}', "cannot unmarshal array"),
        ('{"key":["a"]}', "cannot unmarshal array"),
        ('{"limit":60.5}', "cannot unmarshal number"),
        ('{"limit":1.00000000000000000001}', "cannot unmarshal number"),
        ('{"limit":9007199254740993.0}', "cannot unmarshal number"),
        ('{"limit":1e999999999}', "cannot unmarshal number"),
        ('{"limit":1e-999999999}', "cannot unmarshal number"),
        ('{"limit":1e99999999999999999999}', "cannot unmarshal number"),
        ('{"key":1e10}', "cannot unmarshal number 1e10"),
        ('{"limit":"1.0"}', "int64"),
        ('{"limit":"many"}', "int64"),
        ('{"limit":""}', "int64"),
        ('{"limit":"007"}', "int64"),
        ('{"limit":"\u0665"}', "int64"),
        ('{"limit":true}', "cannot unmarshal bool"),
        ('{"limit":9223372036854775808}', "int64"),
        ('{"limit":"-9223372036854775809"}', "int64"),
        ('{"limit":"' + "9" * 5000 + '"}', "int64"),
        ('{"keys_only":"true"}', "cannot unmarshal string"),
        ('{"keys_only":1}', "cannot unmarshal number"),
        ('{"sort_order":"descend"}', "unknown value"),
        ('{"sort_order":"1"}', "unknown value"),
        ('{"sort_order":2147483648}', "int32"),
        ('{"sort_order":true}', "cannot unmarshal bool"),
    ],
)
def test_json_that_does_not_fit_the_message_is_refused(text: str, reason: str) -> None:
    with pytest.raises(JsonInvalid, match=reason):
        ranged(text)


def test_an_unpaired_surrogate_in_a_string_becomes_a_replacement_character() -> None:
    named = to_message(rpc.AuthUserGetRequest, first_value('{"name":"\\ud800x\\ud83d\\ude00"}'))
    assert named.name == "\ufffdx\U0001f600"
    with pytest.raises(JsonInvalid, match="Go value of type string"):
        to_message(rpc.AuthUserGetRequest, {"name": 5})


def test_unsigned_fields_accept_large_numbers_and_refuse_negative_ones() -> None:
    assert to_message(rpc.MemberRemoveRequest, {"ID": "18446744073709551615"}).ID == (1 << 64) - 1
    with pytest.raises(JsonInvalid, match="uint64"):
        to_message(rpc.MemberRemoveRequest, {"ID": -1})


def test_the_last_declared_field_of_a_oneof_is_used_even_if_it_is_empty() -> None:
    both = txn('{"success":[{"request_put":{},"request_range":{"key":"YQ=="}}]}')
    assert both.success[0].WhichOneof("request") == "request_put"
    assert not both.success[0].request_put.key
    watch = to_message(rpc.WatchRequest, {"progress_request": {}})
    assert watch.WhichOneof("request_union") == "progress_request"
    zero = txn('{"compare":[{"version":0,"key":"YQ=="}]}').compare[0]
    assert zero.WhichOneof("target_union") == "version"


def test_a_repeated_field_requires_a_list_in_which_null_is_an_empty_message() -> None:
    assert len(txn('{"success":[null,{}]}').success) == 2
    filters = {"create_request": {"filters": ["NODELETE", 0]}}
    assert list(to_message(rpc.WatchRequest, filters).create_request.filters) == [1, 0]
    for text in ('{"success":{}}', '{"success":["x"]}', '{"compare":5}'):
        with pytest.raises(JsonInvalid, match="cannot unmarshal"):
            txn(text)


def test_too_deeply_nested_messages_are_refused() -> None:
    def nested(depth: int) -> Any:
        value: Any = {}
        for _ in range(depth):
            value = {"success": [{"request_txn": value}]}
        return to_message(rpc.TxnRequest, value)

    nested(DEPTH_MAX // 2)
    for depth in (DEPTH_MAX // 2 + 1, 5000):
        with pytest.raises(JsonInvalid):
            nested(depth)


def test_64_bit_numbers_are_written_as_strings_and_zeros_are_omitted() -> None:
    header = rpc.ResponseHeader(cluster_id=(1 << 64) - 1, revision=-1)
    hashed = rpc.HashKVResponse(header=header, hash=(1 << 32) - 1, compact_revision=0)
    expected = {
        "header": {"cluster_id": "18446744073709551615", "revision": "-1"},
        "hash": 4294967295,
    }
    assert to_json(hashed) == expected
    assert to_json(rpc.RangeResponse()) == {}


def test_bytes_enums_and_field_names_are_written_as_in_etcd() -> None:
    event = mvcc.Event(type=1, kv=mvcc.KeyValue(key=b"\xfb\xff", mod_revision=3))
    response = rpc.WatchResponse(created=True, events=[event, mvcc.Event(kv=mvcc.KeyValue())])
    assert to_json(response) == {
        "created": True,
        "events": [
            {"type": "DELETE", "kv": {"key": "+/8=", "mod_revision": "3"}},
            {"kv": {}},
        ],
    }
    member = rpc.Member(ID=5, peerURLs=["a", "b"], isLearner=True)
    listed = rpc.MemberListResponse(members=[member])
    expected = {"ID": "5", "peerURLs": ["a", "b"], "isLearner": True}
    assert to_json(listed) == {"members": [expected]}
    keys = rpc.LeaseTimeToLiveResponse(ID=7, TTL=-1, grantedTTL=5, keys=[b"a", b""])
    assert to_json(keys) == {"ID": "7", "TTL": "-1", "grantedTTL": "5", "keys": ["YQ==", ""]}


def test_an_unknown_enum_value_is_written_as_a_number() -> None:
    alarm = rpc.AlarmMember(memberID=1)
    alarm.alarm = 9
    assert to_json(alarm) == {"memberID": "1", "alarm": 9}


def test_a_message_is_unchanged_after_conversion_to_json_and_back() -> None:
    text = json.dumps(to_json(WHOLE))
    assert txn(text) == WHOLE


WHOLE = rpc.TxnRequest(
    compare=[
        rpc.Compare(result=1, target=3, key=b"k", value=b"\0\xff"),
        rpc.Compare(target=0, key=b"k", version=0),
    ],
    success=[
        rpc.RequestOp(request_put=rpc.PutRequest(key=b"k", lease=-5, prev_kv=True)),
        rpc.RequestOp(request_txn=rpc.TxnRequest()),
    ],
)

TEXT = '{"a": "x{\\"}[\\\\", "b": [1, {"c": null}]}'
VALUE = {"a": 'x{"}[\\', "b": [1, {"c": None}]}


@pytest.mark.parametrize("text", ["{", '{"a"', '{"a":', '{"a":"b', '{"a":1 '])
def test_an_incomplete_value_is_reported_as_unexpected_eof(text: str) -> None:
    with pytest.raises(JsonInvalid, match=UNFINISHED):
        first_value(text)


@pytest.mark.parametrize(
    "text", ["trash", "{'a':1}", '{"a":NaN}', "{]", '{"a":Infinity}', "\ufeff{}"]
)
def test_invalid_json_is_refused(text: str) -> None:
    with pytest.raises(JsonInvalid):
        first_value(text)


def test_too_deeply_nested_brackets_are_refused() -> None:
    with pytest.raises(JsonInvalid):
        first_value("[" * 100_000)


def test_a_number_with_more_digits_than_python_takes_is_refused() -> None:
    with pytest.raises(JsonInvalid):
        first_value("9" * 10_000)


def values_of(stream: JsonStream, *pieces: str) -> list[Any]:
    return [value for piece in pieces for value in stream.add(piece)]


@pytest.mark.parametrize("size", [1, 2, 3, 7, 1000])
def test_values_are_parsed_from_pieces_of_any_size(size: int) -> None:
    text = f" {TEXT}{TEXT}\n null {{}}\r\n{TEXT}"
    pieces = [text[start : start + size] for start in range(0, len(text), size)]
    stream = JsonStream()
    assert values_of(stream, *pieces) == [VALUE, VALUE, None, {}, VALUE]
    stream.finish()


def test_a_value_is_given_as_soon_as_it_is_complete() -> None:
    stream = JsonStream()
    assert values_of(stream, '{"a":1}{"b"') == [{"a": 1}]
    assert stream.size == len('{"b"')
    assert values_of(stream, ":2}") == [{"b": 2}]
    assert stream.size == 0


@pytest.mark.parametrize("text", ["trash", "5", "[]", '"x"', "true", "nil", "}", "\ufeff{}"])
def test_a_value_in_a_stream_that_is_not_an_object_is_refused(text: str) -> None:
    with pytest.raises(JsonInvalid):
        values_of(JsonStream(), text)


@pytest.mark.parametrize("text", ["{]", "{'a':1}", '{"a":NaN}'])
def test_a_malformed_object_in_a_stream_is_refused(text: str) -> None:
    with pytest.raises(JsonInvalid):
        values_of(JsonStream(), text)


@pytest.mark.parametrize("text", ["{", "nul", '{"a":"}'])
def test_a_body_that_ends_within_a_value_is_refused(text: str) -> None:
    stream = JsonStream()
    assert values_of(stream, text) == []
    with pytest.raises(JsonInvalid, match=UNFINISHED):
        stream.finish()


class CountingPattern:
    """Adds up how many characters the searches of a pattern read."""

    def __init__(self, pattern: re.Pattern[str]) -> None:
        self.pattern = pattern
        self.characters = 0

    def search(self, text: str, position: int) -> re.Match[str] | None:
        found = self.pattern.search(text, position)
        self.characters += (found.end() if found else len(text)) - position
        return found


def test_a_long_value_in_small_pieces_is_read_only_once(monkeypatch: pytest.MonkeyPatch) -> None:
    marks = CountingPattern(json_messages._MARKS)
    monkeypatch.setattr(json_messages, "_MARKS", marks)
    stream = JsonStream()
    assert values_of(stream, '{"a":"', *["x" * 10] * 1000) == []
    assert marks.characters == stream.size == 10_006
