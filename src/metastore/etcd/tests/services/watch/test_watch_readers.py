"""Slow readers: what they buffer, and that no event is lost or repeated after a buffer was
released.
"""

from typing import Any

import pytest

from metastore.etcd.services.watch import progress, stream, watcher
from metastore.etcd.services.watch.messages import EventEncoder, events_bytes, split
from metastore.etcd.tests.services.watch_client import Reader, turns

VALUE = b"v" * 1000


async def revisions_read(reader: Reader, until: int) -> list[int]:
    found: list[int] = []
    while not found or found[-1] < until:
        response = await reader.next()
        found += [event.kv.mod_revision for event in response.events]
    return found


async def test_the_watch_of_a_slow_reader_is_closed_and_reopened_without_losing_events(
    reader: Reader, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(stream, "HELD_BYTES_FREE", 3000)
    reader.resources.held_bytes_max = 5000
    watch = await reader.created()
    watch.put(11, value=VALUE)
    assert await revisions_read(reader, 11) == [11]
    for revision in range(12, 20):
        watch.put(revision, value=VALUE)
    assert watch.is_closed
    await reader.quiet()  # the reader reads again and reopens the watch
    again = reader.node_client.watches[-1]
    assert (again is not watch, again.start) == (True, 12)
    for revision in range(12, 20):
        again.put(revision, value=VALUE)
    assert again.is_closed  # again more than the stream can buffer
    assert await revisions_read(reader, 12) == [12]  # but the reader made progress
    await reader.quiet()
    last = reader.node_client.watches[-1]
    assert (last is not again, last.start) == (True, 13)
    last.put(*range(13, 20), value=VALUE)
    assert await revisions_read(reader, 19) == list(range(13, 20))


async def test_a_closed_watch_is_reopened_at_its_first_unread_event(
    reader: Reader, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The revisions before this event may be compacted. Without a change of the watched key, the
    reader does not need them."""
    monkeypatch.setattr(stream, "HELD_BYTES_FREE", 3000)
    reader.resources.held_bytes_max = 5000
    watch = await reader.created()
    for revision in range(1_000, 1_008):
        watch.put(revision, value=VALUE)
    assert watch.is_closed
    await reader.quiet()
    assert reader.node_client.watches[-1].start == 1_000


async def test_the_watch_of_a_fast_reader_is_not_closed(
    reader: Reader, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(stream, "HELD_BYTES_FREE", 0)
    reader.resources.held_bytes_max = 100
    watch = await reader.created()
    for revision in range(11, 20):
        await reader.quiet()
        watch.put(revision, value=VALUE)
        assert await revisions_read(reader, revision) == [revision]
    assert not watch.is_closed


async def test_a_slow_reader_does_not_close_the_watches_of_other_streams(
    reader: Reader, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(stream, "HELD_BYTES_FREE", 3000)
    reader.resources.held_bytes_max = 5000
    other = Reader(reader.node_client, reader.resources)
    watch = await reader.created()
    watch.put(*range(11, 20), value=VALUE)  # more than all streams together may buffer
    little = await other.created()
    little.put(11, value=VALUE)
    assert not little.is_closed
    assert await revisions_read(other, 11) == [11]
    await other.close()


async def test_no_watch_is_closed_while_all_buffers_together_are_below_the_limit(
    reader: Reader,
) -> None:
    watch = await reader.created()
    for revision in range(11, 200):
        watch.put(revision, value=bytes(10_000))
    assert not watch.is_closed
    assert await revisions_read(reader, 199) == list(range(11, 200))


async def test_closed_watches_are_reopened_one_at_a_time(
    reader: Reader, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(stream, "HELD_BYTES_FREE", 0)
    reader.resources.held_bytes_max = 0
    watches = [await reader.created() for _ in range(3)]
    await turns()
    for watch in watches:
        watch.put(11, value=VALUE)
    assert [watch.is_closed for watch in watches] == [True] * 3
    for number in range(3):
        await reader.quiet()
        reader.cancel(99)
        await reader.quiet()
        reader.create(b"b", range_end=b"a")
        assert (await reader.next()).canceled
        await reader.quiet()  # the reader repeatedly tries to reopen
        assert len(reader.node_client.watches) == 4 + number
        reader.node_client.watches[-1].put(11, value=VALUE)
        assert await revisions_read(reader, 11) == [11]


async def test_a_reopened_watch_without_missed_events_does_not_keep_others_closed(
    reader: Reader, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(stream, "HELD_BYTES_FREE", 0)
    reader.resources.held_bytes_max = 0
    quiet, busy = await reader.created(b"quiet"), await reader.created(b"busy")
    node_client = reader.node_client
    await turns()
    quiet.put(11, value=VALUE)
    await reader.quiet()
    again = node_client.watches[-1]
    again.accept()
    await reader.quiet()
    busy.put(12)  # while the reader processes this event, the other watch is closed again
    again.put(11, value=VALUE)
    assert again.is_closed
    assert [await revisions_read(reader, 11) for _ in range(2)] == [[12], [11]]
    await reader.quiet()
    last = node_client.watches[-1]
    assert (last.key, last.start) == (b"quiet", 12)
    node_client.reports_asked.clear()
    last.accept()
    assert node_client.reports_asked == [[last]]
    await reader.quiet()
    busy.put(13)
    assert await revisions_read(reader, 13) == [13]
    busy.put(14, value=VALUE)
    assert busy.is_closed
    await reader.quiet()
    assert node_client.watches[-1] is last
    last.send_events(14)
    await reader.quiet()
    assert (node_client.watches[-1].key, node_client.watches[-1].start) == (b"busy", 14)


async def test_progress_is_reported_only_after_a_reopened_watch_has_caught_up(
    reader: Reader, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(stream, "HELD_BYTES_FREE", 0)
    # The lost request for progress must also be repeated.
    monkeypatch.setattr(progress, "ASKED_MAX", 1)
    reader.resources.held_bytes_max = 0
    watch = await reader.created()
    reader.node_client.newest = 15
    reader.ask_progress()
    await reader.quiet()
    assert reader.node_client.reports_asked == [[watch]]
    watch.put(11, value=VALUE)
    watch.put(12, value=VALUE)  # before the reader reads
    assert watch.is_closed
    await reader.quiet()
    again = reader.node_client.watches[-1]
    assert reader.node_client.reports_asked[1:] == [[again]]
    again.put(11, 12)
    assert await revisions_read(reader, 12) == [11, 12]
    again.send_events(15)
    assert (await reader.next()).header.revision == 15


async def test_a_watch_that_is_cancelled_after_it_was_closed_to_save_memory_is_not_reopened(
    reader: Reader, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(stream, "HELD_BYTES_FREE", 0)
    reader.resources.held_bytes_max = 0
    watch = await reader.created()
    watch.put(11, value=VALUE)
    reader.cancel(0)
    await turns()
    assert (await reader.next()).canceled
    await reader.quiet()
    assert reader.node_client.watches == [watch]


async def test_a_watch_without_buffered_events_is_not_closed(
    reader: Reader, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(stream, "HELD_BYTES_FREE", 0)
    reader.resources.held_bytes_max = 0
    large = await reader.created()
    reader.create()
    await reader.quiet()
    new = reader.node_client.watches[-1]
    large.put(11, value=VALUE)  # the reader is about to read
    new.accept()
    assert not new.is_closed
    assert {(await reader.next()).created for _ in range(2)} == {True, False}


async def test_a_reopened_watch_starts_after_the_last_event_that_was_sent(
    reader: Reader, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The new node may be behind the previous one."""
    monkeypatch.setattr(stream, "HELD_BYTES_FREE", 0)
    reader.resources.held_bytes_max = 0
    watch = await reader.created(start_revision=3)
    await reader.quiet()
    watch.put(5)
    assert await revisions_read(reader, 5) == [5]
    await reader.quiet()
    watch.send_events(4)
    await reader.quiet()
    watch.put(6, value=VALUE)
    watch.put(7, value=VALUE)
    await reader.quiet()
    assert reader.node_client.watches[-1].start == 6


async def test_watches_with_new_events_take_turns(reader: Reader) -> None:
    first, second = [await reader.created() for _ in range(2)]
    await turns()
    first.put(11)
    first.put(12)
    second.put(11)
    assert [(await reader.next()).watch_id for _ in range(3)] == [0, 1, 0]


# Content of responses


def put(key: bytes, revision: int, value: bytes = b"v", before: Any = None) -> Any:
    return ((key, value, revision, revision, 1, 5), before)


@pytest.mark.parametrize("at_once", [1, 10])
@pytest.mark.parametrize("fragment", [False, True])
async def test_a_large_response_is_fragmented_only_if_the_client_requested_it(
    reader: Reader, fragment: bool, at_once: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(watcher, "ENCODED_AT_ONCE", at_once)
    monkeypatch.setattr(watcher, "SLICE_BYTES", 1_000)
    monkeypatch.setattr(watcher, "FRAGMENT_BYTES_MAX", 3000)
    watch = await reader.created(fragment=fragment)
    events = [put(b"%d" % number, 11, VALUE) for number in range(10)]
    watch.send_events(11, *events)
    reader.node_client.newest = 11
    reader.ask_progress()
    await turns()
    answers = [await reader.next()]
    while answers[-1].fragment:
        answers.append(await reader.next())
    keys = [event.kv.key for answer in answers for event in answer.events]
    assert keys == [b"%d" % number for number in range(10)]
    assert {answer.header.revision for answer in answers} == {11}
    assert {answer.watch_id for answer in answers} == {0}
    assert (len(answers) > 1) is fragment
    if fragment:
        assert max(answer.ByteSize() for answer in answers) <= 3000
    assert (await reader.next()).watch_id == -1  # no other response comes in between


async def test_a_small_response_is_not_fragmented(reader: Reader) -> None:
    watch = await reader.created(fragment=True)
    watch.put(11, 12)
    response = await reader.next()
    assert (len(response.events), response.fragment) == (2, False)


def test_an_event_larger_than_a_fragment_is_sent_in_its_own_fragment() -> None:
    events = [put(b"a", 5), put(b"b", 5, bytes(5000)), put(b"c", 5)]
    assert [is_more for _, is_more in split(events, 1000)] == [True, True, False]


def test_the_same_events_are_encoded_once() -> None:
    encoder = EventEncoder()
    events = (put(b"a", 5),)
    first = encoder.encode(events)
    assert encoder.encode(events) is first
    assert encoder.encode((put(b"b", 5),)) != first


def test_values_and_previous_values_count_as_buffered_bytes() -> None:
    before = (b"k", VALUE, 1, 1, 1, 0)
    assert events_bytes([put(b"k", 2, VALUE, before)]) > 2 * len(VALUE)
