"""The request with which a node joins, and the decoding of replies from any sender."""

from typing import Any

import msgpack
import pytest

from metastore.node.member_record import MemberRecord
from metastore.node.membership.registration_request import (
    TEXT_CHARACTERS_MAX,
    MemberRequest,
    decode_result_or_none,
    final_error_or_none,
)
from metastore.node.storage.identity import JoinRefused
from metastore.transport.protocol.failures import Reason
from metastore.transport.protocol.member_ops import JoinRequest
from metastore.transport.protocol.schema import decode_client_request

PLACES = ("tcp://d:1", "tcp://d:2", "tcp://d:3", "tcp://d:4")
REPORTED = ("four", "http://d:2379,https://d:2380", "https://d:1")
OWN = MemberRecord(4, "learner", *PLACES, 99, 0, *REPORTED)
INFO = (4, "learner", "member", *PLACES, 99, 0, *REPORTED)


def test_an_encoded_join_request_decodes_to_the_same_fields() -> None:
    (change,) = decode_client_request(MemberRequest(OWN).encode(None))[0].changes
    assert change == JoinRequest(4, "learner", *PLACES, 99, *REPORTED, 1, None, 0)


@pytest.mark.parametrize(
    "results",
    [
        b"",
        b"\xc1",
        [],
        7,
        [[]],
        [[0, "text"]],
        [["9", "text"]],
        [[9, b"text"]],
        [[0, 1, 7, 3, [INFO]], [0, 1, 7, 3, [INFO]]],
        [[1, 1, 7, 3, [INFO]]],
        [[0, "1", 7, 3, [INFO]]],
        [[0, 1, 7, 3, 5]],
        [[0, 1, 7, 3, [INFO[:-1]]]],
        [[0, 1, 7, 3, [("4", *INFO[1:])]]],
        [[0, 1, 7, 3, [(*INFO[:3], 5, *INFO[4:])]]],
        [[0, 1, 7, 3, [None]]],
    ],
)
def test_a_malformed_registration_reply_decodes_to_none(results: Any) -> None:
    data = results if isinstance(results, bytes) else msgpack.packb(results)
    assert decode_result_or_none(data) is None


def test_a_long_refusal_message_is_truncated() -> None:
    error = final_error_or_none(Reason.INVALID_REQUEST.detailed("metastore: " + "x" * 10_000), 4)
    assert isinstance(error, JoinRefused)
    assert len(str(error)) == TEXT_CHARACTERS_MAX + 3
