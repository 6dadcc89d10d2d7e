"""The index finds all watched ranges that contain a key, and no other ranges."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from metastore.engines import watches
from metastore.engines.watches import (
    Range,
    WatchedRanges,
    is_in_range,
    normal_range_or_none,
)

KEYS = st.binary(max_size=2)
EVERYTHING: Range = (b"\0", b"\0")


@pytest.mark.parametrize(
    ("key", "range_end", "normal"),
    [
        (b"a", b"", (b"a", b"")),
        (b"", b"", (b"\0", b"")),
        (b"", b"\0", EVERYTHING),
        (b"a", b"\0", (b"a", b"\0")),
        (b"a", b"b", (b"a", b"b")),
        (b"a", b"a", None),
        (b"b", b"a", None),
        (b"", b"a", (b"\0", b"a")),
    ],
)
def test_a_range_is_converted_to_its_normal_form_or_none_if_empty(
    key: bytes, range_end: bytes, normal: Range | None
) -> None:
    assert normal_range_or_none(key, range_end) == normal


RANGES = st.tuples(KEYS, KEYS).map(lambda pair: normal_range_or_none(*pair)).filter(bool)
STEPS = st.lists(st.tuples(st.sampled_from(["put", "put", "remove", "find"]), RANGES, KEYS))


@given(STEPS)
def test_the_index_finds_exactly_the_ranges_that_contain_a_key(
    steps: list[tuple[str, Range, bytes]],
) -> None:
    ranges: WatchedRanges[Range] = WatchedRanges()
    model: set[Range] = set()
    for step, watched, key in steps:
        if step == "put" and watched not in model:
            ranges.put(watched, watched)
            model.add(watched)
        elif step == "remove" and model:
            oldest = min(model)
            ranges.remove(oldest)
            model.remove(oldest)
        for probe in (key, *watched):
            expected = sorted(it for it in model if is_in_range(probe, it))
            assert sorted(ranges.find(probe)) == expected
        assert ranges.get(watched) == (watched if watched in model else None)
    assert set(ranges) == model


@pytest.mark.parametrize("prefix", [b"", b"service/"])
def test_finding_the_ranges_of_a_key_does_not_examine_all_ranges(
    prefix: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    ranges: WatchedRanges[Range] = WatchedRanges()
    for number in range(1_000):
        watched = (b"%s%03d/" % (prefix, number), b"%s%03d0" % (prefix, number))
        ranges.put(watched, watched)
    compared: list[Range] = []

    def counting(key: bytes, watched: Range) -> bool:
        compared.append(watched)
        return is_in_range(key, watched)

    monkeypatch.setattr(watches, "is_in_range", counting)
    for number in range(1_000):
        another = (b"%s%03d/x" % (prefix, number), b"z")
        ranges.put(another, another)
        assert len(ranges.find(b"%s%03d/a" % (prefix, number))) == 1
        ranges.remove(another)
    assert len(compared) <= 2 * 1_000
