"""The progress of a watch stream: what it guarantees to a client, and when it is reported."""

import pytest

from metastore.etcd.failures import WatchCompacted
from metastore.etcd.services.watch import progress as progress_module
from metastore.etcd.tests.services.watch_client import Reader


async def test_progress_is_reported_only_after_all_earlier_events_were_sent(reader: Reader) -> None:
    watch = await reader.created()
    reader.node_client.newest = 12  # known to the node, but not to the gateway
    reader.ask_progress()
    await reader.quiet()
    watch.put(11)
    assert (await reader.next()).events
    await reader.quiet()
    watch.put(12)
    watch.send_events(13)
    assert (await reader.next()).events
    response = await reader.next()
    assert (response.watch_id, response.header.revision) == (-1, 12)
    assert (response.created, response.canceled) == (False, False)
    await reader.quiet()


async def test_progress_is_reported_only_after_all_watches_have_reached_the_revision(
    reader: Reader,
) -> None:
    first, second = [await reader.created() for _ in range(2)]
    reader.node_client.newest = 12
    reader.ask_progress()
    await reader.quiet()
    assert reader.node_client.reports_asked == [
        [first, second]
    ] or reader.node_client.reports_asked == [[second, first]]
    first.send_events(12)
    await reader.quiet()
    second.send_events(14)
    assert (await reader.next()).header.revision == 12


async def test_progress_is_requested_again_from_a_lagging_node(
    reader: Reader, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(progress_module, "ASK_AGAIN_S", 0.0)
    watch = await reader.created()
    reader.node_client.newest = 12
    reader.ask_progress()
    await reader.quiet()
    watch.send_events(11)
    await reader.quiet()
    assert reader.node_client.reports_asked == [[watch], [watch]]
    watch.send_events(12)
    assert (await reader.next()).header.revision == 12


async def test_no_progress_is_reported_below_the_future_start_of_a_watch(reader: Reader) -> None:
    await reader.created(start_revision=99)
    reader.ask_progress()
    await reader.quiet()
    reader.node_client.newest = 98
    reader.ask_progress()
    assert (await reader.next()).header.revision == 98
    await reader.quiet()


async def test_no_progress_is_reported_below_a_watch_that_was_created_after_the_request(
    reader: Reader,
) -> None:
    old = await reader.created()
    reader.node_client.newest = 12
    reader.ask_progress()
    reader.create()
    await reader.quiet()
    reader.node_client.watches[-1].accept(15)
    assert (await reader.next()).header.revision == 15
    old.send_events(12)
    await reader.quiet()
    old.send_events(15)
    response = await reader.next()
    assert (response.watch_id, response.header.revision) == (-1, 15)


async def test_no_progress_is_reported_below_an_event_that_was_sent(reader: Reader) -> None:
    watch = await reader.created()
    reader.node_client.newest = 12
    reader.ask_progress()
    await reader.quiet()
    watch.put(12, 13, 14)
    assert (await reader.next()).events
    response = await reader.next()
    assert (response.watch_id, response.header.revision) == (-1, 14)


async def test_a_watch_gets_no_periodic_notification_before_the_store_reaches_its_start(
    reader: Reader,
) -> None:
    watch = await reader.created(start_revision=99, progress_notify=True)
    reader.stream._request_notifications()
    watch.send_events(98)  # the position of the watch; the store is at revision 10
    await reader.quiet()
    reader.stream._request_notifications()
    watch.send_events(99)
    assert (await reader.next()).header.revision == 99


async def test_progress_requests_that_arrive_during_another_one_share_the_next_round(
    reader: Reader,
) -> None:
    watch = await reader.created()
    reader.node_client.newest = 12
    reader.ask_progress()
    await reader.quiet()
    reader.node_client.newest = 13
    reader.ask_progress(2)
    await reader.quiet()
    assert len(reader.node_client.reports_asked) == 1
    watch.send_events(12)
    assert (await reader.next()).header.revision == 12
    await reader.quiet()
    assert len(reader.node_client.reports_asked) == 2
    watch.send_events(13)
    assert [(await reader.next()).header.revision for _ in range(2)] == [13, 13]


@pytest.mark.parametrize("is_canceled", [False, True])
async def test_progress_does_not_wait_for_a_watch_that_has_ended(
    reader: Reader, is_canceled: bool
) -> None:
    watch = await reader.created()
    reader.node_client.newest = 12
    reader.ask_progress()
    await reader.quiet()
    if is_canceled:
        reader.cancel(0)
    else:
        watch.fail(WatchCompacted(11))
    answers = [await reader.next() for _ in range(2)]
    assert {answer.canceled for answer in answers} == {True, False}
    assert -1 in [answer.watch_id for answer in answers]


async def test_a_progress_request_waits_for_watches_that_were_requested_before_it(
    reader: Reader,
) -> None:
    reader.create()
    reader.ask_progress()
    await reader.quiet()
    reader.node_client.watches[0].accept()
    assert (await reader.next()).created
    assert (await reader.next()).watch_id == -1


async def test_progress_is_requested_for_a_limited_number_of_watches_at_a_time(
    reader: Reader, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise the reports could fill the node's socket to the gateway, because they arrive one by
    one.
    """
    monkeypatch.setattr(progress_module, "ASKED_MAX", 4)
    for _ in range(10):
        await reader.created()
    reader.node_client.newest = 12
    reader.ask_progress()
    answered = 0
    while answered < 10:
        await reader.quiet()
        asked = [watch for asking in reader.node_client.reports_asked for watch in asking]
        assert len(asked) - answered <= 4
        asked[answered].send_events(12)
        answered += 1
    assert (await reader.next()).header.revision == 12
    assert len(asked) == len(set(asked)) == 10


async def test_a_cancelled_watch_frees_its_slot_for_the_progress_request_of_another_watch(
    reader: Reader, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(progress_module, "ASKED_MAX", 1)
    watches = [await reader.created() for _ in range(2)]
    reader.node_client.newest = 12
    reader.ask_progress()
    await reader.quiet()
    ((asked,),) = reader.node_client.reports_asked
    reader.cancel(watches.index(asked))
    assert (await reader.next()).canceled
    await reader.quiet()
    assert sum(map(len, reader.node_client.reports_asked)) == 2


async def test_only_an_idle_watch_with_progress_notify_receives_progress_reports(
    reader: Reader,
) -> None:
    reader.resources.progress_notify_s = 0.02
    quiet = await reader.created(progress_notify=True)
    await reader.created()
    while not reader.node_client.reports_asked:
        await reader.quiet()
    assert reader.node_client.reports_asked[0] == [quiet]
    quiet.send_events(15)
    response = await reader.next()
    assert (response.watch_id, response.header.revision) == (0, 15)
    assert not response.events


async def test_a_watch_with_recent_events_receives_no_progress_report(reader: Reader) -> None:
    busy = await reader.created(progress_notify=True)
    quiet = await reader.created(progress_notify=True)
    busy.put(11)
    await reader.next()
    reader.stream._request_notifications()
    assert reader.node_client.reports_asked == [[quiet]]
    quiet.send_events(12)
    assert (await reader.next()).watch_id == 1
    reader.stream._request_notifications()
    assert reader.node_client.reports_asked[1] == [busy, quiet]  # `busy` had no new events


async def test_no_progress_is_reported_for_a_revision_that_the_client_already_has(
    reader: Reader,
) -> None:
    reader.resources.progress_notify_s = 0.02
    reader.node_client.revision = 20
    reader.create(progress_notify=True)
    await reader.quiet()
    watch = reader.node_client.watches[0]
    watch.accept(17)
    assert (await reader.next()).created
    while not reader.node_client.reports_asked:
        await reader.quiet()
    watch.put(18)
    await reader.quiet()
    watch.send_events(21)
    assert (await reader.next()).header.revision == 21


async def test_an_unrequested_progress_report_of_the_node_is_not_sent_to_the_client(
    reader: Reader,
) -> None:
    watch = await reader.created(progress_notify=True)
    watch.send_events(15)
    await reader.quiet()
