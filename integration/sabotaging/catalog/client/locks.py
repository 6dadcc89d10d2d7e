"""Faults in leases, locks and elections: two holders at the same time, or none.

References such as (F5) name scenarios in integration/README.md.
"""

from sabotaging.faults import Fault

LEASE = "client/tests/coordination/test_lease.py::"
LOCKS = "client/tests/coordination/test_locks.py::"
KEEPER = "client/tests/coordination/test_keeper.py::"
PROGRAMS = "integration/clients/test_recipes.py::"

LINE: tuple[Fault, ...] = (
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
        name="a command can run longer than the lease of its lock",
        file="client/command/lock.py",
        before="_stop(process, remaining_s)",
        after="_stop(process, 0.0)",
        breaks="The command can work for some seconds while another client holds the lock (F5).",
        caught_by="client/tests/command/test_coordination_commands.py::"
        "test_the_command_is_stopped_before_another_client_can_get_the_lock",
    ),
    Fault(
        name="a lock takes over an ordinary key that has the name of its queue entry",
        file="api/services/queue_waiting.py",
        before="if not self.queue.is_entry(found):",
        after="if False:",
        breaks="The data of another program are overwritten, and two clients may hold the lock.",
        caught_by="api/services/tests/test_lock.py::"
        + "test_a_lock_request_fails_if_its_queue_entry_exists_as_a_plain_key",
    ),
    Fault(
        name="the TTL of a lease starts when the reply to its keep-alive arrives",
        file="client/leases/lease_state.py",
        before="self.ttl_s, self.ends_at = ttl_s, max(earlier, sent_at + ttl_s)",
        after="self.ttl_s, self.ends_at = ttl_s, max(earlier, self.now() + ttl_s)",
        breaks="The client treats the lease as valid after the cluster has ended it (F4, F5).",
        caught_by=LEASE + "test_the_ttl_of_a_lease_starts_when_its_request_is_sent",
    ),
    Fault(
        name="a lease that was lost can become valid again",
        file="client/leases/lease_state.py",
        before="if not self.lost_reason:",
        after="if True:",
        breaks="A program resumes its work although another program may have taken over (F5).",
        caught_by=LEASE + "test_a_lease_that_was_not_confirmed_in_time_is_lost_for_good",
    ),
    Fault(
        name="a waiting client gets the lock although its own queue entry is gone",
        file="client/recipes/lock_queue.py",
        before='raise LeaseLost(lease_id, "it ended while waiting in the queue; its key is gone")',
        after="return ()",
        breaks="A client without a lease holds the lock beside the true holder (etcd#11456; F5).",
        caught_by=LOCKS + "test_a_waiter_whose_lease_ended_meanwhile_does_not_get_the_lock",
    ),
    Fault(
        name="a client gets the lock without waiting for earlier queue entries",
        file="client/recipes/contender.py",
        before="if len(before) < self._holders_max:",
        after="if True:",
        breaks="Two clients hold the lock at the same time (F5).",
        caught_by=LOCKS + "test_a_waiter_gets_the_lock_after_all_earlier_entries",
    ),
    Fault(
        name="a lock takes the first page of its queue for the whole queue",
        file="client/recipes/contender.py",
        before="return await self._read(entry) if found.more else view",
        after="return view",
        breaks="A lock with many other keys below its name fails, or has two holders (F5).",
        caught_by=LOCKS + "test_a_lock_finds_its_holder_among_many_other_keys_with_few_reads",
    ),
    Fault(
        name="all acquisitions under one lease have the same key",
        file="client/recipes/contender.py",
        before='entry.key = b"%s-%x%s" % (queue.key_of(lease.id), next(lease.numbers), label)',
        after='entry.key = b"%s-1" % queue.key_of(lease.id)',
        breaks="Two threads of one client do not exclude each other (F5).",
        caught_by=LOCKS + "test_two_locks_of_one_client_share_a_lease_and_exclude_each_other",
    ),
    Fault(
        name="every key below the name of a lock counts as a queue entry",
        file="client/recipes/lock_queue.py",
        before='return item.lease != 0 and suffix is not None and suffix[1] == b"%x" % item.lease',
        after="return True",
        breaks="A lock waits for locks with longer names, and waits without end for ordinary keys.",
        caught_by=LOCKS + "test_only_the_keys_of_entries_hold_a_lock",
    ),
    Fault(
        name="a key without a lease counts as a queue entry",
        file="client/recipes/lock_queue.py",
        before='return item.lease != 0 and suffix is not None and suffix[1] == b"%x" % item.lease',
        after='return suffix is not None and suffix[1] == b"%x" % item.lease',
        breaks='An ordinary key called "name/0" blocks the lock permanently.',
        caught_by=LOCKS + "test_only_the_keys_of_entries_hold_a_lock",
    ),
    Fault(
        name="a lock counts as held although its lease may have expired",
        file="client/leases/lease_state.py",
        before="return bool(self.lost_reason or self.lease.lost_reason)",
        after="return bool(self.lost_reason)",
        breaks="Two clients act as the leader at the same time (F5).",
        caught_by=LOCKS
        + "test_a_lock_and_a_leadership_end_when_the_lease_expires_by_the_clients_clock",
    ),
    Fault(
        name="the loss of a lease is not reported",
        file="client/leases/keeper.py",
        inside="_report_losses",
        before="entry.report_loss()",
        after="pass",
        breaks="A program that relies on `on_lost` works while another client holds the lock (F5).",
        caught_by=LEASE + "test_a_callback_reports_once_that_a_lease_is_lost",
    ),
    Fault(
        name="a lock counts as held after its key was deleted",
        file="client/leases/keeper.py",
        before="entry.lose()",
        after="pass",
        breaks="Another client also gets the lock, and the first holder gets no error (F5).",
        caught_by=LOCKS + "test_a_lock_whose_key_another_program_deletes_is_lost",
    ),
    Fault(
        name="two threads can use the same lock object",
        file="client/recipes/holder.py",
        before="if self._own(self._entry) is not None:",
        after="if False:",
        breaks="The keeper releases the lock of the first thread while it works (F5).",
        caught_by=LOCKS + "test_a_lock_object_has_one_holder",
    ),
    Fault(
        name="an acquisition that has failed keeps its entry",
        file="client/recipes/holder.py",
        inside="Holder._take",
        before="entry.abandon()",
        after="pass",
        breaks="Other clients wait for a lock that no program holds.",
        caught_by=KEEPER + "test_an_acquisition_with_an_unknown_outcome_leaves_no_key",
    ),
    Fault(
        name="the end of a job is not repeated after a failure",
        file="client/leases/lease_state.py",
        before="self.lease.endings.append(self.ending)",
        after="pass",
        breaks="A finished job is done again.",
        caught_by=KEEPER + "test_a_job_whose_end_failed_is_not_done_twice",
    ),
    Fault(
        name="an interrupted release keeps its entry",
        file="client/leases/keeper.py",
        before="_abandon_unwanted(lease)",
        after="pass",
        breaks="After Ctrl-C, a lock stays held as long as the program runs.",
        caught_by=KEEPER + "test_ctrl_c_at_any_point_leaves_nothing_held[lock]",
    ),
    Fault(
        name="the keeper takes the keys of held entries for strays",
        file="client/leases/keeper.py",
        before="strays.discard(entry.key)",
        after="pass",
        breaks="A lock is released while its holder works (F5).",
        caught_by=KEEPER + "test_a_shared_lease_without_entries_is_dropped_after_one_ttl",
    ),
    Fault(
        name="a late reply is trusted under a lease that was granted again",
        file="client/leases/keeper.py",
        before="if not granting or self.now() < sent_at + lease.ttl_s:",
        after="if True:",
        breaks="A lock is held without its key, so another client gets it, too (F5).",
        caught_by=(
            "integration/simulator/tests/scenarios/test_shared_leases.py::"
            "test_a_lock_is_not_held_under_a_lease_that_has_expired_and_was_granted_again"
        ),
    ),
    Fault(
        name="the keeper leaves stray keys",
        file="client/leases/keeper.py",
        before="for key in sorted(strays)",
        after="for key in ()",
        breaks="The job of a cancelled `take` stays taken as long as the program runs.",
        caught_by=(
            "integration/simulator/tests/test_recipes.py::"
            "test_cancelled_workers_leave_no_claim_under_their_shared_lease"
        ),
    ),
    Fault(
        name="the keeper deletes a claim whose reply is on its way",
        file="client/leases/keeper.py",
        before="settled = min(settled, entry.writes_after)",
        after="pass",
        breaks="Two workers get the same job.",
        caught_by=KEEPER + "test_the_key_of_a_claim_in_flight_is_no_stray",
    ),
    Fault(
        name="the keeper deletes the keys of the program under its lease",
        file="client/leases/keeper.py",
        before="if not lease.is_shared:",
        after="if False:",
        breaks="Data are lost if a lock uses the same lease.",
        caught_by=KEEPER + "test_a_write_that_arrives_after_its_caller_has_given_up_is_deleted",
    ),
    Fault(
        name="`close` revokes a lease that is in use",
        file="client/leases/keeper.py",
        before="if lease.is_renewed and len(unused) == len(entries):",
        after="if lease.is_renewed:",
        breaks="Another client gets the lock while a thread still works (F5).",
        caught_by=KEEPER + "test_close_leaves_what_a_block_still_uses_to_its_ttl",
    ),
    Fault(
        name="`close` does not wait for the work of a leader",
        file="client/leases/keeper.py",
        before="while any(one in one.lease.entries for one in working) and self.now() < deadline:",
        after="while False:",
        breaks="After each deploy, the next leader waits for the whole time to live.",
        caught_by=PROGRAMS + "test_the_end_of_a_program_releases_what_it_no_longer_uses[exit]",
    ),
    Fault(
        name="the end of a program releases the locks of its daemon threads",
        file="client/leases/keeper.py",
        before="return entry.protects_work and entry.thread is not main "
        "and entry.thread.is_alive()",
        after="return False",
        breaks="Another client gets the lock while a thread still works (F5).",
        caught_by=PROGRAMS + "test_the_end_of_a_program_releases_what_it_no_longer_uses[daemon]",
    ),
    Fault(
        name="a forked process takes the entries of its parent for its own",
        file="client/recipes/holder.py",
        before="return entry if entry is not None and entry.process_id == os.getpid() else None",
        after="return entry",
        breaks="The child releases the lock while the parent works (F5).",
        caught_by=PROGRAMS + "test_the_end_of_a_program_releases_what_it_no_longer_uses[fork]",
    ),
    Fault(
        name="an asyncio leader resigns before its cancelled work has ended",
        file="client/aio/leader.py",
        before="while not working.done():",
        after="while False:",
        breaks="Two leaders work at the same time (F5).",
        caught_by=PROGRAMS + "test_an_asyncio_leader_is_cancelled_before_the_next_one_leads",
    ),
)
