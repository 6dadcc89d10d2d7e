"""Commands and states of state machines come back exactly as they were, or are refused."""

import enum
import math
import os
import struct
import subprocess
import sys
from collections import OrderedDict, defaultdict
from typing import Any

import pytest

from metastore import InvalidRequest
from metastore.client.machines.machine import decode, digest_of, encode

SHARED: list[Any] = []
CYCLE: list[Any] = []
CYCLE.append(CYCLE)
SCALARS = [None, True, 1, 1.0, 0, -0.0, 0.0, math.nan, 2**63, -(2**200), "", "\ud800", b""]
CONTAINERS = [[], (), {}, set(), frozenset(), [1, 2], [2, 1], [[1], 2], {1: 2}, {2: 1}]
VALUES = [*SCALARS, *CONTAINERS, {"b": [(1, {2})], (1, ("a",)): None, frozenset({3}): {}}]


def test_values_keep_their_types_and_have_different_digests() -> None:
    assert repr(decode(encode(VALUES, "a state"))) == repr(VALUES)
    assert len({digest_of(value) for value in VALUES}) == len(VALUES)


@pytest.mark.parametrize(
    "value",
    [
        defaultdict(int),
        OrderedDict(),
        bytearray(),
        os.terminal_size((1, 2)),
        {enum.StrEnum("Color", "red")("red"): 1},
        {"a": SHARED, "b": SHARED},
        CYCLE,
    ],
)
def test_a_value_that_would_change_is_refused(value: object) -> None:
    with pytest.raises(InvalidRequest, match="a state cannot be stored: it contains"):
        encode([value], "a state")


def test_every_depth_that_can_be_encoded_can_be_decoded() -> None:
    value: list[Any] = []
    with pytest.raises(InvalidRequest):  # noqa: PT012
        while True:
            value = [[[value]]]
            decode(encode(value, "a command"))


@pytest.mark.extended
def test_the_digest_does_not_depend_on_the_process() -> None:
    program = (
        "from metastore.client.machines.machine import digest_of\n"
        "names = set('abcdefgh')\n"
        "print(digest_of([names, dict.fromkeys(names), {frozenset(names): 1}]).hex())"
    )
    digests = {
        subprocess.check_output(
            [sys.executable, "-c", program], env=os.environ | {"PYTHONHASHSEED": seed}
        )
        for seed in "12"
    }
    assert len(digests) == 1
    (other_nan,) = struct.unpack(">d", bytes.fromhex("fff8000000000001"))
    assert digest_of(other_nan) == digest_of(math.nan)


def test_a_deeply_nested_value_is_decoded_regardless_of_the_stack_depth() -> None:
    """Otherwise, a command could stop some replicas and not others."""
    value: object = "\ud800" * 100_000
    for _ in range(400):
        value = [value]
    data = encode(value, "a command")

    def decode_below(frames: int) -> object:
        return decode_below(frames - 1) if frames else decode(data)

    assert decode_below(sys.getrecursionlimit() - 300) == value
