"""Faults that make the duration of a single step grow with the data, keys or watches.

During such a step, the node serves no requests and sends no heartbeats. Some of these faults
concern the protections themselves and cause wrong or missing replies.
"""

from sabotaging.faults import Fault

IDLE_TEST = (
    "integration/simulator/tests/test_costs.py::test_an_idle_cluster_wakes_only_for_heartbeats"
)

COSTS: tuple[Fault, ...] = (
    Fault(
        name="compaction searches for an older version of a new key",
        file="engines/rocksdb/records.py",
        before="older = None if own[CREATE] == changed else self._newest_past(key, changed)",
        after="older = self._newest_past(key, changed)",
        breaks=(
            "The search visits rows that were deleted earlier, and the node serves no requests for "
            "minutes."
        ),
        caught_by=(
            "engines/tests/rocks/test_rocksdb_steps.py::"
            "test_compaction_of_new_keys_does_not_visit_rows_deleted_by_earlier_compactions"
        ),
    ),
    Fault(
        name="the search for a past version visits the deleted rows of other keys",
        file="engines/rocksdb/rocksdict_binding.py",
        before="options = _read_options(end, LAST_SKIPPED_MAX)",
        after="options = _read_options(end)",
        breaks="A read at an old revision becomes slower with every deleted version.",
        caught_by=(
            "engines/tests/rocks/test_rocksdb_steps.py::"
            "test_looking_up_a_new_key_at_an_old_revision_visits_few_deleted_versions"
        ),
    ),
    Fault(
        name="a range read visits deleted rows although their place is known",
        file="engines/rocksdb/overlay.py",
        before="for piece in self._gaps.pieces(start, end):",
        after="for piece in [(start, end)]:",
        inside="OverlaidFamily.read",
        breaks="Each read of the first item in a queue visits all items that were removed before.",
        caught_by=(
            "engines/tests/rocks/test_rocksdb_steps.py::"
            "test_reading_the_holder_of_a_lock_does_not_visit_the_keys_of_former_holders"
        ),
    ),
    Fault(
        name="a read between the writes of a batch visits deleted rows",
        file="engines/rocksdb/overlay.py",
        before="pieces = gaps.pieces(start, end)",
        after="pieces = [(start, end)]",
        breaks="A transaction on a much used lock visits the keys of all former holders.",
        caught_by=(
            "engines/tests/rocks/test_rocksdb_steps.py::"
            "test_reads_between_the_writes_of_a_batch_do_not_visit_the_keys_of_former_holders"
        ),
    ),
    Fault(
        name="a new row in a range that was recorded as empty stays hidden",
        file="engines/rocksdb/overlay.py",
        before="self._gaps.on_put(key)",
        after="pass",
        inside="OverlaidFamily.set",
        breaks="Range reads do not return a key that was written.",
        caught_by=(
            "engines/tests/rocks/test_rocksdb_steps.py::"
            "test_reading_the_holder_of_a_lock_does_not_visit_the_keys_of_former_holders"
        ),
    ),
    Fault(
        name="the records of compacted changes are freed all at once",
        file="engines/memory/records.py",
        before="changes[done : self._first] = repeat(_FORGOTTEN, self._first - done)",
        after="pass",
        breaks="After a compaction of millions of versions, the node stops for seconds.",
        caught_by=(
            "engines/tests/memory/test_memory_records.py::"
            "test_changes_are_freed_slice_by_slice_and_not_all_at_once"
        ),
    ),
    Fault(
        name="compaction shortens the list of versions of a key once per change",
        file="engines/memory/records.py",
        before="newest = {change[0]: change for change in changes[start:last]}",
        after="newest = dict(enumerate(changes[start:last]))",
        breaks="The time to compact a key grows with the square of its number of versions.",
        caught_by=(
            "engines/tests/memory/test_memory_records.py::"
            "test_a_compaction_slice_removes_the_versions_of_a_key_in_one_step"
        ),
    ),
    Fault(
        name="the permission for a lease is checked separately for each of its keys",
        file="engines/auth/ranges.py",
        before="place = len(keys) if end is None else bisect_left(keys, end, place)",
        after="place += 1",
        breaks="Each put on a lease with many keys stops every node for a moment.",
        caught_by=(
            "engines/tests/state/test_auth_guard.py::"
            "test_a_put_on_a_lease_does_not_check_every_key_of_the_lease"
        ),
    ),
    Fault(
        name="a large delete is carried out in one step",
        file="engines/mvcc.py",
        before="if self._left_in_slice <= 0:",
        after="if False:",
        breaks="The leader sends no heartbeats until the last key is deleted.",
        caught_by=(
            "node/tests/loop/test_large_deletes.py::"
            "test_a_leader_sends_heartbeats_during_a_delete_and_replies_at_its_end"
        ),
    ),
    Fault(
        name="a write may list all leases any number of times",
        file="engines/admission.py",
        before="room.take_lists(state.read_lists(operation))",
        after="pass",
        breaks=(
            "Every replica builds gigabytes of replies, and builds them again after each restart."
        ),
        caught_by=(
            "engines/tests/contract/test_contract_costs.py::"
            "test_lists_of_leases_or_users_in_a_write_request_have_a_read_cost"
        ),
    ),
    Fault(
        name="an event is compared with every watched range",
        file="engines/watches/range_index.py",
        before="return start[: next(differences, len(start))]",
        after='return b""',
        breaks="With thousands of watches, a node spends all its time on these comparisons.",
        caught_by=(
            "engines/tests/reading/test_range_index.py::"
            "test_finding_the_ranges_of_a_key_does_not_examine_all_ranges"
        ),
    ),
    Fault(
        name="the node's loop encodes all leases when a snapshot starts",
        file="engines/memory/store.py",
        before="self._state.all_facts(),",
        after="list(self._state.all_facts()),",
        breaks="With many leases, the node sends no heartbeats for half a second.",
        caught_by=(
            "engines/tests/snapshots/test_snapshot_writing.py::"
            "test_snapshots_and_digests_encode_leases_and_sessions_in_a_background_thread"
        ),
    ),
    Fault(
        name="each page of a range read counts the whole range",
        file="engines/reading/range_counts.py",
        inside="RangeCounts.count",
        before="self.add(start, end, count)",
        after="pass",
        breaks="A read with a small limit takes longer, the larger the range is.",
        caught_by=(
            "engines/tests/rocks/test_rocksdb_steps.py::"
            "test_a_range_that_is_read_in_pages_is_counted_once"
        ),
    ),
    Fault(
        name="the database is not flushed before a checkpoint",
        file="engines/rocksdb/rocksdict_binding.py",
        inside="RocksdictBinding.checkpoint",
        before="table.flush(True)",
        after="pass",
        breaks=(
            "The checkpoint flushes the data while all threads wait, so each snapshot stops the "
            "node for up to a second."
        ),
        caught_by=(
            "engines/tests/rocks/test_rocksdb_driver.py::"
            "test_the_database_is_flushed_before_a_checkpoint_is_created"
        ),
    ),
    Fault(
        name="a large range is counted without a pause",
        file="engines/reading/response_budget.py",
        before="return max(COUNTED_AT_ONCE, 10 * found)",
        after="return 0",
        breaks="A leader that counts a million keys sends no heartbeats during this time.",
        caught_by=(
            "engines/tests/contract/test_contract_costs.py::"
            "test_a_large_range_is_counted_in_slices_while_clients_write"
        ),
    ),
    Fault(
        name="a request may count any number of ranges in slices",
        file="engines/reading/response_budget.py",
        before="self._ranges_counted += 1",
        after="pass",
        breaks=(
            "Later counts replace the first ones in the cache, so a read of many large ranges "
            "starts again and again."
        ),
        caught_by=(
            "engines/tests/contract/test_contract_costs.py::"
            "test_a_request_that_counts_many_ranges_is_answered"
        ),
    ),
    Fault(
        name="a page at an old revision is read without a pause",
        file="engines/reading/ranges.py",
        before="if room.must_pause:",
        after="if False:",
        breaks="A leader that skips a million newer keys sends no heartbeats during this time.",
        caught_by=(
            "engines/tests/contract/test_contract_costs.py::"
            "test_a_page_of_an_old_revision_is_read_in_slices_if_most_keys_are_newer"
        ),
    ),
    Fault(
        name="a read that needs several turns of the loop is not continued",
        file="node/requests/read_requests.py",
        before="self.pending.add_long(request, tick)",
        after="pass",
        breaks="A read of a large range gets no reply.",
        caught_by=(
            "node/tests/serving/test_store_reader.py::"
            "test_a_count_that_takes_several_turns_delays_no_other_read"
        ),
    ),
    Fault(
        name="a read at an old revision visits every version of a key",
        file="engines/rocksdb/records.py",
        before="passed = list(islice(versions, self.versions_passed + 1))",
        after="passed = list(versions)",
        breaks="A page with keys that are written often stops the node for a second.",
        caught_by=(
            "engines/tests/rocks/test_rocksdb_steps.py::"
            "test_a_read_of_an_old_revision_skips_most_versions_of_a_key"
        ),
    ),
    Fault(
        name="all versions are loaded into memory to compare the replicas",
        file="engines/snapshots/hashing.py",
        before="for record in versions:",
        after="for record in list(versions):",
        breaks="During a comparison, all nodes can run out of memory at the same time.",
        caught_by=(
            "engines/tests/contract/test_long_histories.py::"
            "test_hashes_and_digests_are_computed_without_holding_all_versions_of_a_key"
        ),
    ),
    Fault(
        name="each page at an old revision counts the whole range",
        file="engines/reading/ranges.py",
        before="known.add(revision, key, end, total)",
        after="pass",
        breaks="A range read in pages stops the node for seconds at each page.",
        caught_by=(
            "engines/tests/contract/test_contract_costs.py::"
            "test_a_range_that_is_read_in_pages_at_an_old_revision_is_read_once"
        ),
    ),
    Fault(
        name="the stored count of a range does not include a new key",
        file="engines/rocksdb/records.py",
        before="self._counts.on_put(record[KEY])",
        after="pass",
        breaks="Clients get a number of keys that is too low.",
        caught_by=(
            "engines/tests/rocks/test_rocksdb_steps.py::"
            "test_a_range_that_is_read_in_pages_is_counted_once"
        ),
    ),
    Fault(
        name="messages to other nodes are sent only after entries are applied",
        file="node/runtime/effects.py",
        before="if self._outbox.is_awaited:",
        after="if False:",
        breaks="A large delete delays all requests twice: on the leader, then on the followers.",
        caught_by=(
            "node/tests/loop/test_effects.py::"
            "test_new_entries_are_sent_before_committed_ones_are_applied"
        ),
    ),
    Fault(
        name="a follower sends its acknowledgement only after it has applied entries",
        file="node/runtime/outbox.py",
        before="if not isinstance(message, AppendEntries) or message.entries:",
        after="if isinstance(message, AppendEntries) and message.entries:",
        breaks="The leader waits for a quorum until its followers have applied large entries.",
        caught_by=(
            "node/tests/loop/test_effects.py::"
            "test_an_acknowledgement_is_sent_before_entries_are_applied"
        ),
    ),
    Fault(
        name="a leader sends 64 MiB at once to a node that catches up",
        file="node/runtime/node.py",
        before="INFLIGHT_BYTES_MAX = 4 << 20",
        after="INFLIGHT_BYTES_MAX = 64 << 20",
        breaks="All clients wait for almost a second while a node joins.",
        caught_by=(
            "integration/simulator/tests/scenarios/test_catching_up.py::"
            "test_a_leader_sends_a_large_backlog_in_small_portions"
        ),
    ),
    Fault(
        name="a snapshot is written without pauses",
        file="engines/snapshots/snapshot_format.py",
        before="pause(PAUSE_S)",
        after="pass",
        breaks=(
            "The thread that writes the snapshot holds Python's global lock, and all requests wait."
        ),
        caught_by=(
            "engines/tests/snapshots/test_snapshot_format.py::"
            "test_writing_a_snapshot_pauses_after_each_block"
        ),
    ),
    Fault(
        name="an idle node wakes for every tick",
        file="node/runtime/loop.py",
        before="ticks = min(node.core.ticks_to_heartbeat(), AT_ONCE_MAX)",
        after="ticks = 0",
        breaks="An idle node takes twice as much of the processor.",
        caught_by=IDLE_TEST,
    ),
    Fault(
        name="the ticks of a follower stay a little too early for the heartbeats",
        file="node/runtime/loop.py",
        before="if has_missed_heartbeat:",
        after="if False:",
        breaks="Some idle followers wake twice per heartbeat.",
        caught_by=IDLE_TEST,
    ),
    Fault(
        name="reads that arrived during a read index request wait for the next tick",
        file="node/runtime/loop.py",
        before="if node.reads.pending.must_ask:",
        after="if False:",
        breaks="Now and then a read takes 200 ms, although the cluster is idle.",
        caught_by="integration/simulator/tests/scenarios/test_latency.py::"
        "test_no_request_waits_for_a_tick",
    ),
    Fault(
        name="a snapshot of the memory engine is always written at full speed",
        file="engines/memory/store.py",
        before="lambda seconds: self._work.pause(SLOW_PAUSE_S if may_be_slow() else seconds),",
        after="self._work.pause,",
        breaks="Puts lose 40 % of their speed while a large store writes a snapshot.",
        caught_by="engines/tests/contract/test_contract_snapshots.py::"
        "test_a_slow_snapshot_pauses_longer_until_it_must_hurry",
    ),
    Fault(
        name="a snapshot stays slow although the next one is due",
        file="node/storage/snapshots.py",
        before="is_next_due = self._is_due(self._store.last_applied - index)",
        after="is_next_due = False",
        breaks="Under heavy writes, the log and the history grow far beyond their limits.",
        caught_by="node/tests/storage/test_snapshots.py::"
        "test_a_save_is_slow_until_the_next_one_is_due",
    ),
    Fault(
        name="a backup waits for a slow snapshot",
        file="node/storage/snapshots.py",
        before="self._is_awaited = True",
        after="pass",
        breaks="A backup of a large store starts a minute late.",
        caught_by="node/tests/storage/test_snapshots.py::"
        "test_a_save_is_not_slow_while_a_backup_waits",
    ),
    Fault(
        name="a peer without a snapshot file waits for a slow snapshot",
        file="node/storage/snapshots.py",
        before="return not (self._is_awaited or self._is_missing or is_next_due)",
        after="return not (self._is_awaited or is_next_due)",
        breaks="A follower of a large store catches up a minute late.",
        caught_by="node/tests/storage/test_snapshots.py::"
        "test_a_save_is_not_slow_while_a_peer_has_no_file_to_receive",
    ),
)
