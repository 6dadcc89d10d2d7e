"""Faults in locks and elections: two holders at the same time, or none.

References such as (F5) name scenarios in integration/README.md.
"""

from sabotaging.faults import Fault

LOCKS = "client/tests/coordination/test_locks.py::"
ON_LEASES = "client/tests/coordination/test_locks_on_leases.py::"

LINE: tuple[Fault, ...] = (
    Fault(
        name="a cancelled release is not sent",
        file="client/aio/client.py",
        before="return await asyncio.shield(task)",
        after="return await task",
        breaks="Other clients wait for the lock until its lease expires.",
        caught_by=(
            "client/tests/aio/test_aio_locks.py::test_a_cancelled_release_still_frees_the_lock"
        ),
    ),
    Fault(
        name="a waiting client gets the lock although its own queue entry is gone",
        file="client/recipes/lock_queue.py",
        before=(
            'raise LeaseLost(self.lease_id, "it ended while waiting in the queue; its key is gone")'
        ),
        after="return None",
        breaks=(
            "A client with an expired lease holds the lock together with the true holder "
            "(etcd#11456; F5)."
        ),
        caught_by=LOCKS + "test_a_waiter_whose_lease_ended_meanwhile_does_not_get_the_lock",
    ),
    Fault(
        name="a queue entry is not deleted if the result of its creation is unknown",
        file="client/recipes/lock_queue.py",
        before="if self._was_requested:",
        after="if False:",
        breaks="An attempt with an unknown outcome blocks the lock until the lease expires (F5).",
        caught_by=LOCKS
        + "test_an_acquire_with_an_unknown_outcome_leaves_no_entry_in_the_lock_queue",
    ),
    Fault(
        name="a client gets the lock without waiting for earlier queue entries",
        file="client/recipes/queue_holder.py",
        before="while (awaited := await self.awaited_keys(holders_max)) is not None:",
        after="while (previous := None) is not None:",
        breaks="Two clients hold the lock at the same time (F5).",
        caught_by=LOCKS + "test_a_waiter_whose_queue_entry_was_replaced_does_not_get_the_lock",
    ),
    Fault(
        name="every key below the name of a lock counts as a queue entry",
        file="client/recipes/lock_queue.py",
        before="return item.lease != 0 and item.key == self.key_of(item.lease)",
        after="return True",
        breaks="A lock waits for locks with longer names, and waits without end for ordinary keys.",
        caught_by=LOCKS
        + "test_unrelated_keys_under_the_name_hold_neither_the_lock_nor_the_election",
    ),
    Fault(
        name="a key without a lease counts as a queue entry",
        file="client/recipes/lock_queue.py",
        before="return item.lease != 0 and item.key == self.key_of(item.lease)",
        after="return item.key == self.key_of(item.lease)",
        breaks='An ordinary key called "name/0" blocks the lock permanently.',
        caught_by=LOCKS
        + "test_unrelated_keys_under_the_name_hold_neither_the_lock_nor_the_election",
    ),
    Fault(
        name="a canceled lock request deletes the queue entry of the next request",
        file="api/services/queue_waiting.py",
        before="if calls.count == 1 and calls.has_waited and calls.won != calls.create_revision:",
        after="if calls.has_waited:",
        breaks=(
            "After a client has repeated its request, another client can get the same lock (F5)."
        ),
        caught_by="api/services/tests/test_lock.py::"
        "test_a_cancelled_lock_request_does_not_end_another_one_with_the_same_lease",
    ),
    Fault(
        name="a lock takes over an ordinary key that has the name of its queue entry",
        file="client/recipes/lock_queue.py",
        before="if not self.queue.is_entry(found):",
        after="if False:",
        breaks="The data of another program are overwritten, and two clients may hold the lock.",
        caught_by=LOCKS
        + "test_acquire_refuses_to_overwrite_a_plain_key_with_the_name_of_the_lock_entry",
    ),
    Fault(
        name="a failed lock attempt deletes an ordinary key with the name of its entry",
        file="client/recipes/lock_queue.py",
        before="return lease_of(self.key) == self.lease_id",
        after="return create_revision(self.key) > 0",
        breaks="The data of another program are deleted.",
        caught_by=LOCKS
        + "test_acquire_refuses_to_overwrite_a_plain_key_with_the_name_of_the_lock_entry",
    ),
    Fault(
        name="a waiting client ignores that the holder's key was detached from its lease",
        file="client/recipes/queue_holder.py",
        before="if event is not None and not self.queue.is_entry(event.item):",
        after='if event is not None and event.kind == "delete":',
        breaks="The client waits without end for a key that no longer holds the lock.",
        caught_by=LOCKS
        + "test_a_waiter_gets_the_lock_when_the_holders_key_is_detached_from_its_lease",
    ),
    Fault(
        name="a lock counts as held although its lease may have expired",
        file="client/recipes/queue_holder.py",
        before="return not self.is_gone and self.lease.is_alive",
        after="return not self.is_gone",
        breaks="Two clients act as the leader at the same time (F5).",
        caught_by=LOCKS
        + "test_a_lock_and_a_leadership_end_when_the_lease_expires_by_the_clients_clock",
    ),
    Fault(
        name="the loss of a lease is not reported",
        file="client/recipes/lease.py",
        inside="Lease.renew",
        before="self.report_loss()",
        after="pass",
        breaks=(
            "A program that relies on `on_lost` continues to work while another client holds the "
            "lock (F5)."
        ),
        caught_by="client/tests/coordination/test_lease.py::"
        "test_a_callback_reports_that_a_lease_is_lost",
    ),
    Fault(
        name="a lock is not released when its object is garbage-collected",
        file="client/recipes/queue_holder.py",
        before="place.lease.abandon()",
        after="pass",
        breaks="The process waits for its own old lock when it requests the lock again.",
        caught_by=LOCKS + "test_garbage_collected_locks_and_elections_are_released",
    ),
    Fault(
        name="a command can run longer than the lease of its lock",
        file="client/command/lock.py",
        before="_stop(process, remaining_s)",
        after="_stop(process, 0.0)",
        breaks="The command can work for some seconds while another client holds the lock (F5).",
        caught_by="client/tests/command/test_coordination_commands.py::"
        "test_the_command_is_stopped_before_another_client_can_get_the_lock",
    ),
    Fault(
        name="two locks of the same name can use the same lease",
        file="client/recipes/queue_holder.py",
        before="if user is not place:",
        after="if user is None:",
        breaks="Both locks are held at the same time, with the same fencing token (F5).",
        caught_by=ON_LEASES + "test_two_locks_of_one_name_cannot_share_a_lease",
    ),
    Fault(
        name="a release that failed is not repeated",
        file="client/recipes/queue_holder.py",
        before="place.lease.release_later(place.key, ownership)",
        after="pass",
        breaks="If the client continues to renew the lease, the lock is never released.",
        caught_by=ON_LEASES + "test_a_keep_alive_of_a_given_lease_completes_a_failed_release",
    ),
    Fault(
        name="a lock reuses a queue entry that an earlier release may still delete",
        file="client/recipes/queue_holder.py",
        before="await lease.finish_release(place.key)",
        after="pass",
        breaks="The old deletion arrives late, and two clients hold the lock (F5).",
        caught_by=ON_LEASES
        + "test_a_lock_acquired_again_after_a_failed_release_gets_a_new_queue_entry",
    ),
    Fault(
        name="a lock counts as held after its key was deleted",
        file="client/recipes/lease_entries.py",
        before="entry.is_gone = True",
        after="pass",
        breaks="Another client also gets the lock, and the first holder gets no error (F5).",
        caught_by=ON_LEASES + "test_a_lock_whose_key_another_program_deletes_is_lost",
    ),
    Fault(
        name="two threads can wait with the same lock object",
        file="client/recipes/queue_holder.py",
        before="if not self._use_lock.acquire(blocking=False):",
        after="if self._place is not None:",
        breaks=(
            "The queue entry of the first thread is never deleted, so no client gets the lock "
            "again (F5)."
        ),
        caught_by=LOCKS + "test_two_threads_cannot_wait_with_the_same_lock_object",
    ),
)
