"""Faults in the state of the engines: snapshots, keys, leases, sessions, alarms and watches.

Letters with a number, such as D5, are scenarios in integration/README.md.
"""

from sabotaging.faults import Fault

ATOMIC = "engines/tests/state/test_atomic_operations.py::"

ENGINES_STATE: tuple[Fault, ...] = (
    Fault(
        name="a received snapshot is installed without a sync",
        file="engines/memory/snapshot_files.py",
        before="files.sync(descriptor)",
        after="pass",
        breaks="After a power loss, the log continues from a state that no longer exists (D5).",
        caught_by=(
            "engines/tests/memory/test_snapshot_files.py::"
            "test_a_power_loss_at_any_step_of_installing_leaves_the_old_or_the_new_state"
        ),
    ),
    Fault(
        name="the file name of an installed snapshot is not synced",
        file="engines/memory/snapshot_files.py",
        before="files.sync_directory(directory)",
        after="pass",
        breaks="After a power loss, the node has the new log with the old state (A10, D5).",
        caught_by=(
            "engines/tests/memory/test_snapshot_files.py::"
            "test_a_power_loss_at_any_step_of_installing_leaves_the_old_or_the_new_state"
        ),
    ),
    Fault(
        name="the checksum of a block in a snapshot is not checked",
        file="engines/snapshots/snapshot_blocks.py",
        before="if self._crc != crc:",
        after="if False:",
        breaks="A node can install a damaged snapshot as its state (A8).",
        caught_by=(
            "engines/tests/snapshots/test_snapshot_format.py::"
            "test_an_intact_block_of_another_snapshot_is_refused"
        ),
    ),
    Fault(
        name="a snapshot file is exported without a check for damage",
        file="engines/memory/store.py",
        before="check_bytes(path, self._files)",
        after="self._files.open_read(path).close()",
        breaks="No other node can install the damaged file, and a backup of it is useless.",
        caught_by=(
            "engines/tests/contract/test_contract_snapshots.py::"
            "test_a_damaged_snapshot_file_is_not_exported_and_the_next_file_is_intact"
        ),
    ),
    Fault(
        name="a snapshot that is older than the state is installed",
        file="engines/memory/store.py",
        before="if meta.index < self.last_applied:",
        after="if False:",
        breaks="The node returns to an older state, in which acknowledged writes are missing (D1).",
        caught_by=(
            "engines/tests/contract/test_contract_snapshots.py::"
            "test_a_snapshot_behind_the_state_is_refused"
        ),
    ),
    Fault(
        name="a store applies an entry that is not the next one",
        file="engines/state_store.py",
        before="self._check_next(entry.index, before)",
        after="pass",
        breaks=(
            "An entry can be skipped or applied twice, and this replica differs from the others "
            "(A13)."
        ),
        caught_by=(
            "engines/tests/contract/test_contract.py::"
            "test_a_store_refuses_an_entry_that_does_not_follow_the_last_applied_one"
        ),
    ),
    Fault(
        name="RocksDB: the applied index is written before the data of the entries",
        file="engines/rocksdb/store.py",
        before="writes += others",
        after="self._driver.write(others)",
        breaks=(
            "After a crash between the two writes, the changes of the last entries are missing "
            "(A13)."
        ),
        caught_by=(
            "engines/tests/rocks/test_rocksdb_crashes.py::"
            "test_the_applied_index_matches_the_stored_data_after_a_crash_at_any_step"
        ),
    ),
    Fault(
        name="RocksDB: a start keeps the slices of an interrupted delete",
        file="engines/rocksdb/loading.py",
        before="for count, versions in enumerate(records.undo_after(int(revision)), 1):",
        after="for count, versions in ():",
        breaks="The node has a part of a delete, and its reply and history differ from the others.",
        caught_by=(
            "engines/tests/contract/test_contract_slices.py::"
            "test_a_restart_in_the_middle_of_a_delete_leaves_no_part_of_it"
        ),
    ),
    Fault(
        name="RocksDB: the record of a deleted key stays in memory",
        file="engines/rocksdb/records.py",
        before="self._recent.pop(key, None)",
        after="pass",
        breaks="A deleted key can still be read, and the next put continues its versions.",
        caught_by=(
            "engines/tests/rocks/test_rocksdb_steps.py::"
            "test_the_records_in_memory_are_limited_and_never_outdated"
        ),
    ),
    Fault(
        name="RocksDB: a start undoes a delete that was complete",
        file="engines/rocksdb/store.py",
        before="facts[UNFINISHED_FACT], self._has_slices = None, False",
        after="self._has_slices = False",
        breaks="Deleted keys return, and all later writes are lost.",
        caught_by=(
            "engines/tests/contract/test_contract_slices.py::"
            "test_a_restart_in_the_middle_of_a_delete_leaves_no_part_of_it"
        ),
    ),
    Fault(
        name="reads are served in the middle of a delete",
        file="node/requests/store_reader.py",
        before="return self._store.is_busy",
        after="return False",
        breaks="The store refuses the read, and the node stops.",
        caught_by=(
            "node/tests/loop/test_large_deletes.py::"
            "test_reads_and_backups_wait_for_the_end_of_a_delete"
        ),
    ),
    Fault(
        name="a keep-alive is confirmed early although an earlier entry ends its lease",
        file="node/requests/early_renewals.py",
        before="if operation[0] != Op.LEASE_KEEP_ALIVE or self._may_end(operation[1]):",
        after="if operation[0] != Op.LEASE_KEEP_ALIVE:",
        breaks="A program relies on a lock that another one gets.",
        caught_by=(
            "node/tests/loop/test_large_deletes.py::"
            "test_a_keep_alive_waits_if_an_earlier_entry_can_end_its_lease"
        ),
    ),
    Fault(
        name="leases lose time while a delete delays their renewals",
        file="node/runtime/node.py",
        before="self.leases.stop()",
        after="pass",
        breaks="A large delete ends the locks of running programs.",
        caught_by=(
            "node/tests/loop/test_large_deletes.py::test_leases_lose_no_time_during_a_delete"
        ),
    ),
    Fault(
        name="watches do not read the events of a large delete from the history",
        file="engines/watches/watch_table.py",
        before="self._fall_behind(touched, revision)",
        after="pass",
        breaks="A watch misses the events of a large delete.",
        caught_by=(
            "node/tests/services/test_watch_service_turns.py::"
            "test_a_large_delete_is_sent_in_slices_and_does_not_delay_watches_of_other_keys"
        ),
    ),
    Fault(
        name="RocksDB: the database does not switch to an installed snapshot",
        file="engines/rocksdb/store.py",
        before="self._driver.write([*writes, *self._generations.flip(prepared.generation, meta)])",
        after="self._driver.write(writes)",
        breaks="After a restart, the node has the old state with the new log (D5).",
        caught_by=(
            "engines/tests/contract/test_contract_snapshots.py::"
            "test_an_installed_snapshot_replaces_the_state_and_is_kept_after_a_restart"
        ),
    ),
    Fault(
        name="RocksDB: the store accepts further calls after a failed write",
        file="engines/rocksdb/store.py",
        before="self._failure = str(failure)",
        breaks="The state in memory can be ahead of the database (A9).",
        caught_by=(
            "engines/tests/rocks/test_rocksdb_crashes.py::"
            "test_a_failed_write_stops_the_store_until_the_store_is_opened_again"
        ),
    ),
    Fault(
        name="RocksDB: a snapshot is completed before the database is synced",
        file="engines/rocksdb/snapshots.py",
        before="driver.sync()",
        breaks=(
            "The log is compacted up to the snapshot, and a power loss then removes the applied "
            "entries (A14)."
        ),
        caught_by=(
            "engines/tests/rocks/test_rocksdb_kept.py::"
            "test_a_snapshot_gets_its_final_name_after_the_database_is_synced"
        ),
    ),
    Fault(
        name="RocksDB: data of an interrupted installation are not removed",
        file="engines/rocksdb/generations.py",
        before="driver.drop_family(family)",
        after="pass",
        breaks=(
            "After a crash while a snapshot is installed, the old data disturb the next "
            "installation (D5)."
        ),
        caught_by=(
            "engines/tests/rocks/test_rocksdb_crashes.py::"
            "test_an_interrupted_snapshot_install_leaves_the_old_or_the_new_state"
        ),
    ),
    Fault(
        name="a read at a compacted revision is not refused",
        file="engines/mvcc.py",
        before="if 0 < revision < self.compacted_revision:",
        after="if False:",
        breaks="The client gets an incomplete result without an error (F6).",
        caught_by=(
            "engines/tests/reading/test_ranges.py::"
            "test_the_compacted_revision_is_the_oldest_that_can_be_read"
        ),
    ),
    Fault(
        name="a delete of several keys uses a separate revision for each key",
        file="engines/memory/records.py",
        before="tombstones = list(map(tombstone, keys, repeat(revision)))",
        after="tombstones = list(map(tombstone, keys, range(revision, revision + len(keys))))",
        breaks=(
            "A watch can deliver only a part of the delete, because the changes have different "
            "revisions."
        ),
        caught_by=(
            "engines/tests/state/test_mvcc.py::"
            "test_a_delete_removes_all_keys_of_its_range_in_one_revision"
        ),
    ),
    Fault(
        name="a transaction does not check its ranges before its first write",
        file="engines/transactions.py",
        before="refusal = refusal or _range_problem(keys, operations)",
        breaks="An invalid transaction fails halfway, and its first writes remain.",
        caught_by=(
            "engines/tests/state/test_transactions.py::"
            "test_an_invalid_operation_in_the_chosen_branch_refuses_the_transaction"
        ),
    ),
    Fault(
        name="a comparison of the create revision uses the mod revision",
        file="engines/transactions.py",
        before="CompareTarget.CREATE: CREATE,",
        after="CompareTarget.CREATE: MOD,",
        breaks="After a change of a lock's value, transactions that depend on the lock fail (F5).",
        caught_by=(
            "engines/tests/state/test_transactions.py::test_each_target_compares_with_each_operator"
        ),
    ),
    Fault(
        name="a key stays attached to its old lease after a new put",
        file="engines/mvcc.py",
        before="self._leases.detach(old, key)",
        after="pass",
        breaks="The key is deleted when the old lease ends.",
        caught_by=(
            "engines/tests/state/test_mvcc.py::"
            "test_a_key_is_attached_only_to_the_lease_of_its_last_put"
        ),
    ),
    Fault(
        name="the expiry of a lease is applied although its leader was deposed",
        file="engines/state.py",
        before="if internal is not None and internal[0] == entry.term:",
        after="if internal is not None:",
        breaks="A lease that was renewed at the new leader can end (F3).",
        caught_by="engines/tests/state/test_leases.py::"
        "test_a_deposed_leader_cannot_let_a_lease_expire",
    ),
    Fault(
        name="a lease expires although it was renewed after the leader's check",
        file="engines/leases.py",
        before="if found is not None and found.renewed_at == renewed_at:",
        after="if found is not None:",
        breaks="The client got a successful reply to the renewal, but its keys are deleted (F3).",
        caught_by=(
            "engines/tests/state/test_leases.py::"
            "test_a_lease_renewed_since_its_expiry_was_proposed_does_not_expire"
        ),
    ),
    Fault(
        name="a checkpoint can extend the remaining time of a lease",
        file="engines/leases.py",
        before="if 0 < remaining_s < kept.to_live_s:",
        after="if 0 < remaining_s:",
        breaks="If the leader changes often, the lease never expires (F4).",
        caught_by=(
            "engines/tests/state/test_leases.py::"
            "test_a_lease_checkpoint_never_extends_a_lease_and_is_ignored_after_a_renewal"
        ),
    ),
    Fault(
        name="the keys of a lease remain after the lease has ended",
        file="engines/leases.py",
        before="yield from self._keys.delete_leased(lease)",
        after="yield from ()",
        breaks="The lock of a crashed program is never released (F5).",
        caught_by="engines/tests/state/test_leases.py::test_the_expiry_of_a_lease_deletes_its_keys",
    ),
    Fault(
        name="a repeated command does not get its stored reply",
        file="engines/sessions.py",
        before="kept = session.replies.get(sequence)",
        after="kept = None",
        breaks="The command is applied twice (§6.3 of the dissertation; G1).",
        caught_by=(
            "engines/tests/state/test_sessions.py::"
            "test_a_repeated_command_gets_its_first_reply_and_changes_nothing"
        ),
    ),
    Fault(
        name="a repeated command is applied after its stored reply was deleted",
        file="engines/sessions.py",
        before="return _ANSWERED if sequence < session.answered_below else None",
        after="return None",
        breaks="A late copy of an answered command is applied a second time (G1).",
        caught_by=(
            "engines/tests/state/test_sessions.py::"
            "test_a_command_whose_reply_the_client_has_already_received_is_refused"
        ),
    ),
    Fault(
        name="a snapshot does not contain the stored replies of sessions",
        file="engines/state.py",
        before="self.sessions.reply_facts(),",
        breaks="After the installation of a snapshot, a repeated command is applied twice (G1).",
        caught_by=(
            "engines/tests/state/test_sessions.py::"
            "test_session_replies_and_their_size_are_kept_after_a_reload"
        ),
    ),
    Fault(
        name="the first session is removed instead of the least recently used one",
        file="engines/sessions.py",
        before="self._sessions.move_to_end(session_id)",
        after="pass",
        breaks="The session of an active client can end while unused sessions remain (G1).",
        caught_by=(
            "engines/tests/state/test_sessions.py::"
            "test_a_repeated_command_counts_as_a_use_of_its_session"
        ),
    ),
    Fault(
        name="the nospace alarm refuses no operations",
        file="engines/state.py",
        before="self._table = allowed(self._all_operations, self.alarms)",
        after="self._table = self._all_operations",
        breaks="The store grows until the disk is full (I2).",
        caught_by=(
            "engines/tests/state/test_alarms.py::"
            "test_the_nospace_alarm_refuses_puts_and_lease_grants"
        ),
    ),
    Fault(
        name="the nospace alarm allows puts in transactions",
        file="engines/alarms.py",
        before="return any(needs_space(nested) for branch in operation[2:] for nested in branch)",
        after="return False",
        breaks="Transactions can enlarge the store until the disk is full (I2).",
        caught_by=(
            "engines/tests/state/test_alarms.py::"
            "test_the_nospace_alarm_refuses_puts_and_lease_grants"
        ),
    ),
    Fault(
        name="a watch does not store the position up to which it was served",
        file="engines/watches/watch_table.py",
        before="watch.position = position",
        breaks="The watch gets the same part of the history again and again (F6).",
        caught_by=(
            "engines/tests/reading/test_watch_table.py::"
            "test_ready_watches_share_a_slice_of_the_history_and_return_to_the_queue"
        ),
    ),
    Fault(
        name="synced watches do not catch up after a gap in the published events",
        file="engines/watches/watch_table.py",
        before="self._fall_behind(self._watched_ranges, revision)",
        breaks="After the installation of a snapshot, watches miss the changes in between (F6).",
        caught_by=(
            "engines/tests/reading/test_watch_table.py::"
            "test_synced_watches_catch_up_from_the_history_after_a_gap_in_published_events"
        ),
    ),
    Fault(
        name="a scan hides a new row that the current batch has not written yet",
        file="engines/rocksdb/overlay.py",
        before="self._gaps.on_put(key)",
        after="pass",
        inside="OverlaidFamily._on_gap",
        breaks="Range reads miss a key, and replicas delete different keys.",
        caught_by=(
            "engines/tests/rocks/test_rocksdb_overlay.py::"
            "test_a_gap_found_by_a_scan_does_not_hide_a_row_of_the_unwritten_batch"
        ),
    ),
    Fault(
        name="the cursor of a claim overlooks a freed key",
        file="engines/atomic_operations.py",
        before="key = freed",
        after="pass",
        breaks="Replicas claim different keys, and a job is never done.",
        caught_by=ATOMIC + "test_cursors_never_change_the_result_of_a_claim",
    ),
    Fault(
        name="the cursor of a claim overlooks a new key",
        file="engines/atomic_operations.py",
        before="key = min(key, changed)",
        after="pass",
        breaks="Replicas claim different keys, and a job is never done.",
        caught_by=ATOMIC + "test_cursors_never_change_the_result_of_a_claim",
    ),
    Fault(
        name="a sequence replaces a key that has its next number",
        file="engines/atomic_operations.py",
        before="if self._records.get(key) is None:",
        after="if True:",
        breaks="The data of a plain put are lost.",
        caught_by=ATOMIC + "test_the_keys_of_a_sequence_grow_and_replace_no_key",
    ),
    Fault(
        name="a transaction can write the key of an atomic operation twice",
        file="engines/transactions.py",
        before="if resolver.is_used and len(operations) > 1 and writes_twice(operations):",
        after="if False:",
        breaks="A key has two versions with one revision.",
        caught_by=ATOMIC + "test_a_refused_operation_leaves_its_whole_transaction_without_effect",
    ),
    Fault(
        name="a lease of a client ends with its last key",
        file="engines/leases.py",
        before="return self.is_own and not self.keys",
        after="return not self.keys",
        breaks="A client loses its lease when it deletes a key.",
        caught_by=ATOMIC + "test_the_own_lease_of_a_key_ends_when_the_key_no_longer_uses_it",
    ),
)
