"""Faults in the logs of the engines: the log of the memory engine, and the log in RocksDB.

Letters with a number, such as A3, are scenarios in integration/README.md.
"""

from sabotaging.faults import Fault

ENGINES_LOG: tuple[Fault, ...] = (
    Fault(
        name="the sync of the log does nothing",
        file="engines/memory/wal.py",
        before="self._sync(self._descriptor)",
        after="pass",
        breaks="After a power loss, acknowledged writes are missing (A3).",
        caught_by=(
            "engines/tests/memory/test_log_failures.py::"
            "test_no_synced_entry_is_lost_in_a_power_failure_at_any_step"
        ),
    ),
    Fault(
        name="the log stores the previous term and vote instead of the new ones",
        file="engines/memory/wal.py",
        before="batch.add(Kind.HARD_STATE, encode_hard_state(hard_state))",
        after="batch.add(Kind.HARD_STATE, encode_hard_state(self._hard_state))",
        breaks=(
            "After a restart, a node can vote again in a term in which it has already voted (A1, "
            "A2)."
        ),
        caught_by=(
            "engines/tests/memory/test_log_recovery.py::"
            "test_a_commit_index_beyond_the_end_of_the_log_is_lowered_with_one_warning"
        ),
    ),
    Fault(
        name="the log accepts further calls after a failed sync",
        file="engines/memory/wal.py",
        before='raise self._failed("syncing", error) from error',
        after="raise StorageFailed(str(error)) from error",
        breaks="The next sync can succeed although data of the failed sync are lost (A9).",
        caught_by=(
            "engines/tests/memory/test_log_failures.py::"
            "test_the_log_refuses_all_calls_after_a_failed_write_or_sync"
        ),
    ),
    Fault(
        name="segments are removed before the record of their snapshot is durable",
        file="engines/memory/wal.py",
        inside="WriteAheadLog.compact",
        before="self._files.sync(self._descriptor)",
        after="pass",
        breaks=(
            "After a power loss, the log has neither the entries nor the record of the snapshot "
            "(A14)."
        ),
        caught_by=(
            "engines/tests/memory/test_log_failures.py::"
            "test_no_synced_entry_is_lost_in_a_power_failure_at_any_step"
        ),
    ),
    Fault(
        name="a full segment is not synced before the next one begins",
        file="engines/memory/wal.py",
        inside="WriteAheadLog._roll",
        before="self._files.sync(self._descriptor)",
        after="pass",
        breaks="After a power loss, entries before the next segment can be missing (A7).",
        caught_by=(
            "engines/tests/memory/test_log_failures.py::"
            "test_the_log_syncs_the_old_segment_before_starting_a_new_one"
        ),
    ),
    Fault(
        name="compaction removes segments that are still needed",
        file="engines/memory/wal.py",
        before=(
            "while len(self._segments) > 1 and self._segments[0].highest_index <= "
            "self._snapshot.index:"
        ),
        after="while len(self._segments) > 1:",
        breaks="Entries after the snapshot are lost (A14).",
        caught_by=(
            "engines/tests/memory/test_log_recovery.py::"
            "test_compaction_keeps_every_segment_that_holds_an_entry_after_the_snapshot"
        ),
    ),
    Fault(
        name="the removal of a segment is not synced before the next removal",
        file="engines/memory/wal.py",
        before="self._files.sync_directory(self._directory)",
        after="pass",
        breaks="After a power loss, a segment in the middle of the log can be missing (A10).",
        caught_by=(
            "engines/tests/memory/test_log_failures.py::"
            "test_no_synced_entry_is_lost_if_only_some_unsynced_pages_reach_the_disk"
        ),
    ),
    Fault(
        name="a new segment gets its final name before its content is durable",
        file="engines/memory/recovery.py",
        inside="create_segment",
        before="files.sync(descriptor)",
        after="pass",
        breaks="After a power loss, the log can contain a segment without a valid start (A10).",
        caught_by=(
            "engines/tests/memory/test_log_failures.py::"
            "test_the_log_syncs_the_old_segment_before_starting_a_new_one"
        ),
    ),
    Fault(
        name="the file name of a new segment is not synced",
        file="engines/memory/recovery.py",
        before="files.sync_directory(directory)",
        after="pass",
        breaks="A power loss can remove a whole segment, although its entries were synced (A10).",
        caught_by=(
            "engines/tests/memory/test_log_failures.py::"
            "test_no_synced_entry_is_lost_in_a_power_failure_at_any_step"
        ),
    ),
    Fault(
        name="an incomplete record at the end of the log is not removed",
        file="engines/memory/recovery.py",
        before="files.truncate(descriptor, end)",
        after="pass",
        breaks=(
            "The next start does not find the entries that were appended after this record (A7)."
        ),
        caught_by=(
            "engines/tests/memory/test_log_tail.py::"
            "test_an_entry_appended_after_a_repair_is_recovered_at_the_next_start"
        ),
    ),
    Fault(
        name="entries that are read at the start are not synced",
        file="engines/memory/recovery.py",
        inside="_settle",
        before="files.sync(descriptor)",
        after="pass",
        breaks=(
            "The node relies on entries of a killed process that a power loss can still remove "
            "(A3)."
        ),
        caught_by=(
            "engines/tests/memory/test_log_failures.py::"
            "test_recovered_entries_are_durable_even_if_a_killed_process_never_synced_them"
        ),
    ),
    Fault(
        name="damage before synced records is treated as an incomplete write",
        file="engines/memory/segments.py",
        before="if any(record.synced > start for record in later):",
        after="if False:",
        breaks=(
            "The node removes acknowledged entries from its log instead of reporting the damage "
            "(A8)."
        ),
        caught_by=(
            "engines/tests/memory/test_log_tail.py::test_a_lost_page_of_synced_entries_is_refused"
        ),
    ),
    Fault(
        name="any damage in the newest segment is treated as an incomplete write",
        file="engines/memory/recovery.py",
        before="if end == 0 or not is_last or not is_torn(data, end, sequence):",
        after="if end == 0 or not is_last:",
        breaks="One flipped bit removes all entries after it (A8).",
        caught_by=(
            "engines/tests/memory/test_log_tail.py::"
            "test_a_flipped_byte_before_the_last_record_is_refused_with_file_and_position"
        ),
    ),
    Fault(
        name="recovery keeps old entries behind an overwritten one",
        file="engines/memory/replay.py",
        before="del self.entries[index - self.first_index :]",
        after="del self.entries[index - self.first_index : index - self.first_index + 1]",
        breaks="The node can win an election with a log that no other node has (etcd#22442; A12).",
        caught_by=(
            "engines/tests/memory/test_log_recovery.py::"
            "test_overwritten_entries_are_not_recovered_after_a_compaction"
        ),
    ),
    Fault(
        name="recovery accepts a commit index beyond the end of the log",
        file="engines/memory/replay.py",
        before="clamped = max(min(commit, self.last_index), self.snapshot.index)",
        after="clamped = max(commit, self.snapshot.index)",
        breaks="The node does not start, or votes as if it still had the lost entries (A4).",
        caught_by=(
            "engines/tests/memory/test_log_recovery.py::"
            "test_a_commit_index_beyond_the_end_of_the_log_is_lowered_with_one_warning"
        ),
    ),
    Fault(
        name="RocksDB: old entries remain behind an overwritten one",
        file="engines/rocksdb/log.py",
        before="self._delete_after(entries[-1].index, batch)",
        after="pass",
        breaks="The node can win an election with a log that no other node has (etcd#22442; A12).",
        caught_by=(
            "engines/tests/rocks/test_rocksdb_log.py::"
            "test_overwriting_an_entry_removes_all_later_entries_in_the_same_batch"
        ),
    ),
    Fault(
        name="RocksDB: a snapshot does not remove the entries of a conflicting log",
        file="engines/rocksdb/log.py",
        before="self._delete_after(snapshot.index, batch)",
        after="pass",
        breaks="The log after the snapshot contains entries that were never committed (D2).",
        caught_by=(
            "engines/tests/rocks/test_rocksdb_log.py::"
            "test_a_snapshot_that_conflicts_with_the_log_removes_all_old_entries"
        ),
    ),
    Fault(
        name="RocksDB: entries are not written in the same batch as their term",
        file="engines/rocksdb/log.py",
        before="self._take_entries(entries, batch)",
        after="self._take_entries(entries, apart := []) or self._driver.write(apart)",
        breaks="After a crash, the log can contain an entry without the term it came with (A5).",
        caught_by=(
            "engines/tests/rocks/test_rocksdb_log.py::"
            "test_term_and_vote_are_one_value_in_the_same_batch_as_the_entries"
        ),
    ),
    Fault(
        name="RocksDB: the checksum of an entry is not checked",
        file="engines/rocksdb/log.py",
        before="if len(payload) < bytes_min or value != _checked(key, payload):",
        after="if len(payload) < bytes_min:",
        breaks="The node applies a damaged entry (A8).",
        caught_by=(
            "engines/tests/rocks/test_rocksdb_log.py::"
            "test_recovery_refuses_an_intact_entry_that_is_stored_under_another_index"
        ),
    ),
    Fault(
        name="RocksDB: a missing entry in the log is not detected",
        file="engines/rocksdb/log.py",
        before="if index != last_index + 1:",
        after="if False:",
        breaks="The node starts with a gap in its log (A8).",
        caught_by=(
            "engines/tests/rocks/test_rocksdb_log.py::"
            "test_recovery_refuses_damaged_and_missing_rows"
        ),
    ),
    Fault(
        name="RocksDB: the compaction of the log is not durable on return",
        file="engines/rocksdb/log.py",
        inside="RocksLog.compact",
        before="self._driver.sync()",
        after="pass",
        breaks="A power loss can undo a compaction that the node treats as complete (A14).",
        caught_by=(
            "engines/tests/rocks/test_rocksdb_log.py::"
            "test_an_append_does_not_sync_and_a_compaction_and_a_recovery_do"
        ),
    ),
)
