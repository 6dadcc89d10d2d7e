"""Faults in backups, in the recovery after a loss of data, and in the tools for a stopped node.

References such as (A14) name scenarios in integration/README.md.
"""

from sabotaging.faults import Fault

OFFLINE: tuple[Fault, ...] = (
    Fault(
        name="a founder that lost its log bootstraps a new cluster",
        file="node/runtime/node.py",
        before="is_founder = founders or (identity.has_log and not identity.joined)",
        after="is_founder = bool(founders)",
        breaks=(
            "The node can vote twice in one term, or found an empty cluster with the old name "
            "(A14)."
        ),
        caught_by=(
            "node/tests/storage/test_rocksdb_log_check.py::"
            "test_a_founder_with_an_empty_log_is_refused"
        ),
    ),
    Fault(
        name="`verify` accepts an empty log although the node had a log before",
        file="node/offline/verify.py",
        before="if is_empty and (identity.joined or not identity.has_log):",
        after="if is_empty:",
        breaks="`verify` reports no damage after the loss of all data.",
        caught_by=(
            "node/tests/storage/test_rocksdb_log_check.py::"
            "test_a_founder_with_an_empty_log_is_refused"
        ),
    ),
    Fault(
        name="a directory with snapshots but without a database counts as a log",
        file="node/opening.py",
        before='directory.check_log(path / "database")',
        after="directory.check_log(path)",
        breaks="A node that lost its database starts as a new node, without its earlier votes.",
        caught_by=(
            "node/tests/storage/test_rocksdb_log_check.py::"
            "test_a_node_with_snapshots_but_without_its_database_is_refused"
        ),
    ),
    Fault(
        name="a RocksDB database is opened for writing before its log is checked",
        file="node/opening.py",
        before='check_database(path / "database", settings.rocksdb_driver, directory.identity)',
        breaks=(
            "If the manifest is incomplete, RocksDB deletes all data files that the manifest does "
            "not name."
        ),
        caught_by=(
            "node/tests/storage/test_rocksdb_log_check.py::"
            "test_files_that_a_cut_manifest_does_not_name_are_not_deleted"
        ),
    ),
    Fault(
        name="`recover` reports an unchanged directory if only its last step fails",
        file="node/offline/recover.py",
        before="if self._is_installing and (state := self._new_state_or_empty()):",
        after='if state := "":',
        breaks="The operator does not notice that the node is already the only member.",
        caught_by=(
            "client/tests/command/test_offline_commands.py::"
            "test_recover_reports_a_recovered_node_even_if_a_later_step_fails"
        ),
    ),
    Fault(
        name="the recovery of a fenced node does not remove its fence",
        file="node/offline/recover.py",
        before="facts = _without_fences(reader.facts())",
        after="facts = reader.facts()",
        breaks="The only member starts no election, so the cluster has no leader.",
        caught_by=(
            "node/tests/offline/test_offline_recover.py::"
            "test_the_recovery_plan_names_a_fenced_node_and_recover_removes_the_fence"
        ),
    ),
    Fault(
        name="two concurrent backups to one target use the same temporary file",
        file="transport/files/atomic_files.py",
        before='path = target.with_name(f"{target.name}.{secrets.token_hex(4)}{UNFINISHED}")',
        after="path = target.with_name(target.name + UNFINISHED)",
        breaks="One backup fails, or damages the other one after its success was reported.",
        caught_by=(
            "client/tests/calls/test_backups.py::"
            "test_a_failed_backup_does_not_damage_a_concurrent_backup_to_the_same_file"
        ),
    ),
    Fault(
        name="a backup starts without a check that the node has current data",
        file="client/cluster/backups.py",
        before="connection.wait_alive(connection.ask_question(), deadline, look)",
        after="pass",
        breaks="The backup lacks leases and users that were already acknowledged.",
        caught_by=(
            "client/tests/calls/test_backups.py::"
            "test_a_current_backup_waits_until_the_node_has_caught_up"
        ),
    ),
    Fault(
        name="the backup command does not request current data",
        file="client/command/cluster/backup.py",
        before="is_current=is_current,",
        breaks="If the first node is behind, the backup lacks acknowledged changes.",
        caught_by=(
            "integration/storage/test_backup_restore.py::"
            "test_a_backup_is_not_taken_from_a_node_that_lacks_a_granted_lease"
        ),
    ),
    Fault(
        name="the gateway does not request current data for an etcd snapshot",
        file="api/snapshot/snapshot_files.py",
        before="is_current=is_current,",
        breaks="If the node is behind, the snapshot lacks acknowledged changes.",
        caught_by=(
            "api/snapshot/tests/test_snapshot_files.py::"
            "test_a_snapshot_requires_current_data_only_if_the_cluster_has_a_leader"
        ),
    ),
)
