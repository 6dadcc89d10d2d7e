"""Reports about the state of nodes, decoded from bytes of any origin."""

import random

import pytest

from metastore.node.codec import MalformedMessage, decode_messages, encode_messages
from metastore.node.consistency.reports import Report, Wish, decode, encode, is_report
from metastore.node.raft.messages import Heartbeat

REPORT = Report(1, 1 << 40, 7, bytes(range(16)))


@pytest.mark.parametrize("reported", [REPORT, Report(65535, 1, 1, bytes(16)), Wish()])
def test_reports_and_comparison_requests_survive_encoding_and_decoding(
    reported: Report | Wish,
) -> None:
    payload = encode(reported)
    assert is_report(payload)
    assert decode(payload) == reported


def test_reports_and_raft_messages_are_not_confused() -> None:
    with pytest.raises(MalformedMessage):
        decode_messages(encode(REPORT), 2)
    heartbeat = Heartbeat(sender=2, to=1, term=3, commit_index=1, read_sequence=0)
    assert not is_report(encode_messages([heartbeat]))


def changed(at: int, value: int) -> bytes:
    payload = bytearray(encode(REPORT))
    payload[at] = value
    return bytes(payload)


@pytest.mark.parametrize(
    "payload",
    [
        b"",
        encode(REPORT)[:-1],
        encode(REPORT) + b"\0",
        changed(0, 0xC0),
        changed(4, 2),  # a future version
        changed(5, 0),
        changed(5, 2),  # a wish with fields
        changed(5, 3),
        changed(8, 0x80),  # an index above the limit
        changed(16, 0x80),
        encode(Report(1, 0, 7, bytes(16))),
        encode(Report(1, 7, 0, bytes(16))),
    ],
)
def test_malformed_reports_are_refused(payload: bytes) -> None:
    with pytest.raises(MalformedMessage):
        decode(payload)


def test_a_randomly_changed_report_is_refused_or_decoded_without_loss() -> None:
    chance = random.Random(19)
    for _ in range(2000):
        payload = bytearray(encode(REPORT))
        for _ in range(chance.randint(1, 4)):
            payload[chance.randrange(len(payload))] = chance.randrange(256)
        try:
            reported = decode(bytes(payload[: chance.choice((40, 40, chance.randrange(41)))]))
        except MalformedMessage:
            continue
        assert encode(reported) == bytes(payload)
