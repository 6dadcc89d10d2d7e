"""Faults in what a restart relies on: durable data and the current list of members.

References such as (A9) name scenarios in integration/README.md.
"""

from sabotaging.faults import Fault

RECOVERY: tuple[Fault, ...] = (
    Fault(
        name="a restart syncs the end of the log without writing it again",
        file="engines/memory/recovery.py",
        before="files.rewrite(path, synced, data[synced:end])",
        breaks=(
            "After a failed sync, the next one writes nothing, and a power loss removes "
            "acknowledged writes (A9)."
        ),
        caught_by=(
            "engines/tests/memory/test_log_failures.py::"
            "test_entries_recovered_after_a_failed_sync_are_not_lost_in_a_power_failure"
        ),
    ),
    Fault(
        name="the receiver of a snapshot continues after a failed sync",
        file="transport/snapshots/partial_file.py",
        inside="IncomingFile.finish_or_none",
        before="raise",
        breaks="The node reports a missing file instead of the disk error (D5).",
        caught_by=(
            "transport/tests/snapshots/test_partial_file.py::"
            "test_a_file_that_could_not_be_synced_is_deleted"
        ),
    ),
    Fault(
        name="a restart ignores that earlier membership changes must be committed",
        file="node/storage/recovery.py",
        before="committed_index = max(store.last_applied, _committed_change(entries))",
        after="committed_index = store.last_applied",
        breaks="The node uses an old list of voters and can elect a second leader (E1).",
        caught_by=(
            "node/tests/storage/test_recovery.py::"
            "test_a_membership_change_that_precedes_another_one_in_the_log_counts_as_committed"
        ),
    ),
    Fault(
        name="the commit index of a membership change is written only with the next entry",
        file="node/runtime/effects.py",
        inside="Effects._change_configuration",
        before="message = StorageAppend(hard_state=self._latest)",
        after="return",
        breaks="After a restart, the last remaining node requests the votes of removed nodes (E2).",
        caught_by=(
            "node/tests/loop/test_commit_index_on_disk.py::"
            "test_the_commit_index_of_a_membership_change_is_written_immediately"
        ),
    ),
    Fault(
        name="the commit index of a membership change is written but not synced",
        file="node/runtime/disk.py",
        before="self._dirty |= is_promise or job.must_last",
        after="self._dirty |= is_promise",
        breaks=(
            "After a power loss, the last remaining node requests the votes of removed nodes (E2)."
        ),
        caught_by="node/tests/loop/test_disk.py::"
        "test_a_commit_index_that_must_be_durable_is_synced",
    ),
    Fault(
        name="a new lease with a reused id is not distinguished from the old lease",
        file="engines/leases.py",
        before="self._leases.add(lease, ttl_s, index)",
        after="self._leases.add(lease, ttl_s)",
        breaks="The expiry of the old lease ends the new lease (F4).",
        caught_by=(
            "engines/tests/state/test_leases.py::"
            "test_an_expiry_of_a_revoked_lease_does_not_end_a_new_lease_with_the_same_id"
        ),
    ),
)
