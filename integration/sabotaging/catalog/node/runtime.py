"""Faults in the runtime of a node: disk, recovery, leases, background tasks, reads and snapshots.

References such as (A3) name scenarios in integration/README.md.
"""

from sabotaging.faults import Fault

NODE: tuple[Fault, ...] = (
    Fault(
        name="an append is acknowledged before the sync",
        file="node/runtime/disk.py",
        inside="DiskWriter.perform",
        before="self._sync()",
        breaks="After a power loss, an acknowledged write is missing (A3).",
        caught_by=(
            "node/tests/loop/test_disk.py::"
            "test_a_commit_index_alone_needs_no_sync_but_a_term_or_vote_does"
        ),
    ),
    Fault(
        name="a new vote in an unchanged term is not synced",
        file="node/runtime/disk.py",
        before="is_promise = hard_state[:2] != self._term_and_vote",
        after="is_promise = hard_state[:1] != self._term_and_vote[:1]",
        breaks="After a power loss, a node can vote twice in one term (A1).",
        caught_by=(
            "node/tests/loop/test_disk.py::"
            "test_a_commit_index_alone_needs_no_sync_but_a_term_or_vote_does"
        ),
    ),
    Fault(
        name="entries without a new term or vote are not synced",
        file="node/runtime/disk.py",
        before="self._dirty |= bool(message.entries) or job.snapshot is not None",
        after="self._dirty |= job.snapshot is not None",
        breaks="After a power loss, an acknowledged write is missing (A3).",
        caught_by=(
            "node/tests/loop/test_disk.py::"
            "test_a_failed_sync_reports_the_failure_and_never_the_append"
        ),
    ),
    Fault(
        name="a failure of the disk thread is not reported",
        file="node/runtime/disk.py",
        before="self._report(DiskFailed(error))",
        after="pass",
        breaks="The node continues to run, but writes nothing to disk (A9, H7).",
        caught_by=(
            "node/tests/loop/test_disk.py::"
            "test_a_failed_sync_reports_the_failure_and_never_the_append"
        ),
    ),
    Fault(
        name="a commit index received without entries is not written with later entries",
        file="node/runtime/effects.py",
        before="state = message.hard_state or self._unwritten",
        after="state = message.hard_state",
        breaks="After a restart, the node counts votes with an old list of voters (E1).",
        caught_by=(
            "node/tests/loop/test_commit_index_on_disk.py::"
            "test_a_commit_index_received_without_entries_is_written_with_the_next_entry"
        ),
    ),
    Fault(
        name="a new term or vote without entries is not written to disk",
        file="node/runtime/effects.py",
        before="if state is not None and (state.term, state.voted_for) != self._term_and_vote:",
        after="if state is not None and not message.entries and False:",
        breaks="After a restart, the node can vote twice in one term (A1).",
        caught_by="node/tests/loop/test_promises.py::test_a_vote_is_sent_only_after_it_is_durable",
    ),
    Fault(
        name="a reply is sent while earlier entries are still being written",
        file="node/runtime/effects.py",
        before="if self._promises_nothing(message) and not self._unreported_count:",
        after="if self._promises_nothing(message):",
        breaks="The node acknowledges entries that are not durable yet (A3).",
        caught_by=(
            "node/tests/loop/test_promises.py::"
            "test_a_commit_index_is_acknowledged_after_the_disk_has_reported_earlier_entries"
        ),
    ),
    Fault(
        name="a request gets the result of the entry that replaced its own entry",
        file="node/requests/write_requests.py",
        before="if is_same_entry:",
        after="if True:",
        breaks="A client gets the result of another client's write (G2).",
        caught_by=(
            "node/tests/loop/test_effects.py::"
            "test_a_request_is_refused_if_an_entry_of_another_term_replaced_its_entry"
        ),
    ),
    Fault(
        name="an entry of another term counts as the entry that a request waits for",
        file="node/requests/pending_proposals.py",
        before="return found[1], found[0] == term",
        after="return found[1], True",
        breaks="A write that was never applied is acknowledged (G2).",
        caught_by=(
            "node/tests/serving/test_pending_proposals.py::"
            "test_take_reports_the_requests_of_an_entry_as_replaced_if_the_term_differs"
        ),
    ),
    Fault(
        name="a follower reports its first watch only with the next tick",
        file="node/services/watch_service.py",
        before="self._on_first_watch()",
        after="pass",
        breaks="The first events of a watch on a follower come a heartbeat interval late.",
        caught_by=(
            "integration/simulator/tests/scenarios/test_commit_index.py::"
            "test_the_first_event_of_a_watch_on_a_follower_does_not_wait_for_a_heartbeat"
        ),
    ),
    Fault(
        name="a node that lost the end of its log votes",
        file="node/runtime/voting_rules.py",
        before="return isinstance(message, ELECTIONS) and self.is_missing",
        after="return False",
        breaks="The node can elect a leader without writes that the node itself acknowledged (A4).",
        caught_by=(
            "node/tests/loop/test_lost_tail.py::"
            "test_a_node_with_lost_entries_refuses_vote_requests_and_requests_to_lead"
        ),
    ),
    Fault(
        name="a node that lost the end of its log starts elections",
        file="node/runtime/voting_rules.py",
        before="if not self.is_missing:",
        after="if True:",
        breaks="The node can become leader without writes that it acknowledged itself (A4).",
        caught_by=(
            "node/tests/loop/test_lost_tail.py::"
            "test_a_node_with_lost_entries_starts_no_election_without_a_leader"
        ),
    ),
    Fault(
        name="a restart ignores the highest commit index that was ever durable",
        file="node/storage/recovery.py",
        before="return hard_state, max(commit, log.committed_once)",
        after="return hard_state, commit",
        breaks="A node that lost committed entries votes as if its log were complete (A4).",
        caught_by=(
            "node/tests/storage/test_recovery.py::"
            "test_a_commit_index_beyond_the_end_of_the_log_is_reduced_with_a_warning"
        ),
    ),
    Fault(
        name="a founder without its old log starts with a new one",
        file="node/storage/recovery.py",
        before="if store.last_applied and not (founders is None and log.hard_state[0]):",
        after="if False:",
        breaks="The node has lost its votes, and can vote twice in one term (E3).",
        caught_by=(
            "node/tests/storage/test_recovery.py::"
            "test_a_start_with_a_snapshot_but_without_a_log_is_refused"
        ),
    ),
    Fault(
        name="the vote of an old term is kept when a snapshot has a later term",
        file="node/storage/recovery.py",
        before="term, voted_for = base.term, NO_NODE",
        after="term = base.term",
        breaks="A vote from the old term counts in the new term (A1).",
        caught_by=(
            "node/tests/storage/test_recovery.py::"
            "test_the_vote_is_cleared_if_the_snapshot_has_a_later_term"
        ),
    ),
    Fault(
        name="a restart keeps log entries that conflict with the stored state",
        file="node/storage/recovery.py",
        before="if applied.index > base.index and not _contains(entries, applied):",
        after="if False:",
        breaks=(
            "After a crash during a snapshot installation, the log does not match the state (D5)."
        ),
        caught_by=(
            "node/tests/storage/test_recovery_durable.py::"
            "test_the_log_begins_at_the_stored_state_if_its_entries_conflict_with_that_state"
        ),
    ),
    Fault(
        name="a lease checkpoint of the leader extends the lease",
        file="node/services/lease_clock.py",
        before="deadline = min(deadline, previous.deadline_s)",
        after="pass",
        breaks="The lease of a stopped client never expires (F4).",
        caught_by=(
            "node/tests/services/test_lease_clock.py::"
            "test_the_checkpoints_of_the_node_itself_do_not_extend_a_lease"
        ),
    ),
    Fault(
        name="a renewed lease expires at its old deadline",
        file="node/services/lease_clock.py",
        before="if running.deadline_s <= now:",
        after="if True:",
        breaks="A lease expires before its time to live is over (F4).",
        caught_by=(
            "node/tests/services/test_lease_clock.py::"
            "test_a_renewed_lease_has_its_full_time_to_live_again"
        ),
    ),
    Fault(
        name="a new leader expires leases before it has applied all earlier entries",
        file="node/services/leader_proposals.py",
        before=(
            "if core.role is not Role.LEADER or applied.term != core.term or self._store.is_busy:"
        ),
        after="if core.role is not Role.LEADER or self._store.is_busy:",
        breaks="A lease expires although the old leader had confirmed its renewal (F3).",
        caught_by=(
            "node/tests/services/test_leader_tasks.py::"
            "test_a_new_leader_waits_until_an_entry_of_its_term_is_applied"
        ),
    ),
    Fault(
        name="compaction by age removes young revisions",
        file="node/services/space.py",
        before="count = -(-age_ticks // self._ticks_per_step) + 2",
        after="count = -(-age_ticks // self._ticks_per_step)",
        breaks="Reads and watches lose history that the operator wanted to keep.",
        caught_by=(
            "node/tests/services/test_leader_tasks.py::"
            "test_compaction_by_age_keeps_every_younger_revision_and_few_older_ones"
        ),
    ),
    Fault(
        name="the quota alarm is cleared as soon as the size is below the quota",
        file="node/services/space.py",
        before="if is_on and (not quota or size < quota * QUOTA_CLEAR_SHARE):",
        after="if is_on and (not quota or size < quota):",
        breaks="The cluster accepts and refuses writes in turns (I2).",
        caught_by=(
            "node/tests/services/test_leader_tasks.py::"
            "test_the_quota_alarm_is_raised_above_the_quota_and_cleared_well_below_it"
        ),
    ),
    Fault(
        name="large writes continue while the history has outgrown its room",
        file="node/requests/write_requests.py",
        before="elif len(request.data) > LARGE_WRITE_BYTES and self.is_overflowing():",
        after="elif False:",
        breaks="During a snapshot, a burst of writes takes all memory of the node.",
        caught_by=(
            "node/tests/serving/test_space.py::"
            "test_only_large_writes_are_refused_until_a_history_above_the_quota_is_deleted"
        ),
    ),
    Fault(
        name="a truncated entry blocks the background tasks of a later leader",
        file="node/services/leader_proposals.py",
        before="if term == core.term and applied.index < index:",
        after="if applied.index < index:",
        breaks="No lease expires until the log is as long as before.",
        caught_by=(
            "node/tests/services/test_leader_tasks.py::"
            "test_an_expiry_that_was_pending_in_an_earlier_term_is_proposed_again"
        ),
    ),
    Fault(
        name="a background task repeats its proposal before the first one is applied",
        file="node/services/leader_proposals.py",
        before="self._under_way = (self._core.last_index, term)",
        after="pass",
        breaks="While the disk is slow, the log fills with copies of one entry.",
        caught_by=(
            "node/tests/services/test_leader_tasks.py::"
            "test_an_expiry_is_not_proposed_again_before_its_entry_is_applied"
        ),
    ),
    Fault(
        name="a new read joins a read-index request that was sent earlier",
        file="node/requests/pending_reads.py",
        before="self._waiting.append((tick, request))",
        after=(
            "self._batch.requests.append(request) if self._batch else self._waiting.append((tick, "
            "request))"
        ),
        breaks=(
            "The leader was confirmed before the read arrived, so the read can return old data "
            "(F2)."
        ),
        caught_by=(
            "node/tests/serving/test_pending_reads.py::"
            "test_a_read_that_arrives_later_is_not_served_by_an_earlier_confirmation"
        ),
    ),
    Fault(
        name="a read is served before its read index is applied",
        file="node/requests/pending_reads.py",
        before="while self._confirmed and (self._confirmed[0].read_index or 0) <= last_applied:",
        after="while self._confirmed:",
        breaks="The read misses writes that were acknowledged before it (F1).",
        caught_by=(
            "node/tests/serving/test_pending_reads.py::"
            "test_a_read_waits_until_its_index_is_applied_here"
        ),
    ),
    Fault(
        name="a late reply to an earlier read-index request confirms newer reads",
        file="node/requests/pending_reads.py",
        before="if batch is not None and context in batch.contexts:",
        after="if batch is not None:",
        breaks="A replaced leader returns old data (F2).",
        caught_by=(
            "node/tests/serving/test_pending_reads.py::"
            "test_a_late_reply_for_earlier_reads_confirms_no_others"
        ),
    ),
    Fault(
        name="pending writes are reported as not applied when the leadership is lost",
        file="node/requests/write_requests.py",
        before="self._replies.refuse(unknown, ErrorCode.OUTCOME_UNKNOWN, reason)",
        after="self._replies.refuse(unknown, ErrorCode.UNAVAILABLE, reason)",
        breaks="A client repeats a write that was already applied (G1, G2).",
        caught_by=(
            "node/tests/serving/test_request_handler.py::"
            "test_give_up_ends_proposed_writes_as_unknown_and_refuses_waiting_writes"
        ),
    ),
    Fault(
        name="a lease read is served without a lease",
        file="node/requests/read_requests.py",
        before="has_lease = level == ReadLevel.LEASE and self._lease_holds()",
        after="has_lease = level == ReadLevel.LEASE",
        breaks="A replaced leader returns old data (F2).",
        caught_by=(
            "node/tests/serving/test_request_handler_to_read.py::"
            "test_a_lease_read_without_a_lease_waits_for_a_quorum"
        ),
    ),
    Fault(
        name="entries that follow a snapshot in transfer are compacted",
        file="node/storage/snapshots.py",
        before="keep_from = min([trailing, *self.sending.values()])",
        after="keep_from = trailing",
        breaks="A slow follower needs one snapshot after another, and never catches up (D7).",
        caught_by=(
            "node/tests/storage/test_snapshots.py::"
            "test_entries_that_follow_a_snapshot_under_way_to_a_peer_are_kept"
        ),
    ),
    Fault(
        name="the log is compacted after a failed snapshot",
        file="node/storage/snapshots.py",
        before="if saved.error is not None:",
        after="if False:",
        breaks="Entries are deleted although no snapshot contains them (A14).",
        caught_by=(
            "node/tests/storage/test_snapshots.py::"
            "test_a_failed_save_compacts_nothing_and_is_tried_again_later"
        ),
    ),
    Fault(
        name="a witness starts elections if its own settings do not name its role",
        file="node/raft/state.py",
        before="is_witness = self.config.never_campaigns or self.id in self.witnesses",
        after="is_witness = self.config.never_campaigns",
        breaks=(
            "The witness can become leader and send entries without data, so acknowledged writes "
            "are lost."
        ),
        caught_by=(
            "node/raft/tests/membership/test_witnesses.py::"
            "test_a_node_that_the_member_list_marks_as_a_witness_starts_no_election"
        ),
    ),
    Fault(
        name="a new vote is not synced if the settings disable syncs",
        file="node/runtime/disk.py",
        before="self._must_sync |= is_promise",
        after="pass",
        breaks="After a power loss, one term can have two leaders.",
        caught_by="node/tests/loop/test_disk.py::test_a_vote_is_synced_in_every_mode",
    ),
    Fault(
        name="the reserve of a full store has no end",
        file="node/requests/write_requests.py",
        before="elif not self._space.has_reserve and _may_use_reserve(operations):",
        after="elif False:",
        breaks="Any client can ignore the quota, and fill the disks (I2).",
        caught_by="node/tests/serving/test_space.py::test_the_reserve_of_a_full_store_has_an_end",
    ),
)
