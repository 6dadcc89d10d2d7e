"""The inbox of the loop: nothing that arrives is lost, and its arrival wakes the poller."""

import os
import select
import threading

import pytest

from metastore.node.wake_queue import WakeQueue


def is_readable(queue: WakeQueue[int], timeout_ms: int = 0) -> bool:
    poller = select.poll()  # select() does not support descriptors above 1023
    poller.register(queue.fileno(), select.POLLIN)
    return bool(poller.poll(timeout_ms))


def test_an_arrival_makes_the_queue_readable_until_it_is_drained() -> None:
    queue: WakeQueue[int] = WakeQueue()
    assert not is_readable(queue)
    queue.put(1)
    queue.put(2)
    assert is_readable(queue)
    assert queue.drain() == [1, 2]
    assert not is_readable(queue)
    queue.close()


def test_an_item_is_returned_even_if_its_wake_up_was_already_read() -> None:
    queue: WakeQueue[int] = WakeQueue()
    queue.put(1)
    os.read(queue.fileno(), 8)
    assert queue.drain() == [1]
    queue.close()


def test_no_item_of_many_threads_is_lost_and_the_order_of_each_thread_is_kept() -> None:
    queue: WakeQueue[tuple[int, int]] = WakeQueue()
    counts = 500

    def write(name: int) -> None:
        for number in range(counts):
            queue.put((name, number))

    writers = [threading.Thread(target=write, args=(name,)) for name in range(4)]
    for writer in writers:
        writer.start()
    taken: list[tuple[int, int]] = []
    while len(taken) < 4 * counts:
        assert is_readable(queue, 10_000), "an item was queued without waking the reader"
        taken += queue.drain()
    for writer in writers:
        writer.join()
    for name in range(4):
        assert [number for who, number in taken if who == name] == list(range(counts))
    queue.close()


def test_a_writer_does_not_wait_for_a_reader_that_is_far_behind() -> None:
    queue: WakeQueue[int] = WakeQueue()
    for number in range(20_000):  # more wake-ups than a pipe holds
        queue.put(number)
    assert queue.drain() == list(range(20_000))
    queue.close()


def test_adding_an_item_to_a_closed_queue_raises_no_error() -> None:
    queue: WakeQueue[int] = WakeQueue()
    fd = queue.fileno()
    queue.close()
    queue.close()
    queue.put(1)
    with pytest.raises(OSError, match="Bad file descriptor"):
        os.fstat(fd)
