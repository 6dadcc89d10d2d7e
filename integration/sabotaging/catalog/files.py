"""Faults in the files and streams of nodes and commands: permissions, links, pipes and damage."""

from sabotaging.faults import Fault

FILES: tuple[Fault, ...] = (
    Fault(
        name="a node does not restrict the permissions of its new files",
        file="node/__main__.py",
        before="make_new_files_private()",
        after="",
        breaks="Other users of the machine can read the data, including the files of RocksDB.",
        caught_by=(
            "integration/storage/test_private_files.py::"
            "test_only_the_owner_can_access_the_files_of_nodes_and_commands"
        ),
    ),
    Fault(
        name="a command does not restrict the permissions of its new files",
        file="client/command/main.py",
        before="make_new_files_private()",
        after="",
        breaks="Other users of the machine can read the files that `metastore restore` creates.",
        caught_by=(
            "integration/storage/test_private_files.py::"
            "test_only_the_owner_can_access_the_files_of_nodes_and_commands"
        ),
    ),
    Fault(
        name="a replaced file loses the permissions that the operator has set",
        file="transport/files/private_files.py",
        before="os.fchmod(descriptor, stat.S_IMODE(mode))",
        after="os.fchmod(descriptor, FILE_MODE)",
        breaks="A job that collects the backups can no longer read them.",
        caught_by=(
            "transport/tests/test_atomic_files.py::"
            "test_a_new_file_is_for_its_owner_alone_and_a_replaced_one_keeps_its_mode"
        ),
    ),
    Fault(
        name="a start resets the permissions of the identity file",
        file="node/storage/identity.py",
        before="keep_mode(file.fileno(), path / IDENTITY_FILE)",
        after="",
        breaks=(
            "After a restart, a tool of another user can no longer read the identity of the node."
        ),
        caught_by=(
            "node/tests/storage/test_identity.py::"
            "test_a_start_keeps_the_permissions_of_the_identity_file"
        ),
    ),
    Fault(
        name="a backup replaces a symbolic link instead of its target",
        file="transport/files/atomic_files.py",
        before="target = Path(os.path.realpath(target))",
        after="",
        breaks="The link is lost, and its target does not contain the new backup.",
        caught_by=(
            "transport/tests/test_atomic_files.py::"
            "test_a_symbolic_link_stays_and_the_file_behind_it_is_replaced"
        ),
    ),
    Fault(
        name="the command of a lock continues after metastore was killed",
        file="client/command/process_tree.py",
        before="stop_tree([command], float(sys.argv[1]))",
        after="pass",
        breaks="The command works while another client holds the lock (F5).",
        caught_by=(
            "client/tests/command/test_coordination_commands.py::"
            "test_the_command_and_its_children_end_if_metastore_is_killed"
        ),
    ),
    Fault(
        name="a command that runs under a lock gets the restrictive umask of metastore",
        file="client/command/lock.py",
        before="command, env=environment, umask=inherited_umask(), preexec_fn=report",
        after="command, env=environment, preexec_fn=report",
        breaks="Other users cannot read the files that the command creates for them.",
        caught_by=(
            "client/tests/command/test_coordination_commands.py::"
            "test_the_command_under_a_lock_inherits_the_umask_of_the_caller"
        ),
    ),
    Fault(
        name="a backup to a FIFO replaces the FIFO with a file",
        file="client/command/terminal/outputs.py",
        before="return not stat.S_ISREG(mode) and not stat.S_ISDIR(mode)",
        after="return False",
        breaks="The program that reads from the FIFO waits and never gets the backup.",
        caught_by=(
            "client/tests/command/test_outputs.py::"
            "test_a_backup_can_be_written_to_a_fifo_without_replacing_the_fifo"
        ),
    ),
    Fault(
        name="a command prints its messages into the data on the standard output",
        file="client/command/terminal/outputs.py",
        before="is_output = target == STANDARD_OUTPUT",
        after="is_output = False",
        breaks="A backup that is written to a pipe is damaged.",
        caught_by=(
            "client/tests/command/test_outputs.py::"
            "test_a_backup_to_the_standard_output_prints_its_messages_to_the_standard_error"
        ),
    ),
    Fault(
        name="a FIFO is accepted as input although it can be read only once",
        file="client/command/terminal/outputs.py",
        before="if not path.is_file() and not path.is_dir():",
        after="if not path.exists():",
        breaks="`metastore verify` hangs, or reports an intact backup as damaged.",
        caught_by=(
            "client/tests/command/test_outputs.py::"
            "test_a_fifo_as_input_is_refused_since_it_can_be_read_only_once"
        ),
        hangs=True,
    ),
    Fault(
        name="a file that cannot be read is reported as damaged",
        file="node/offline/failures.py",
        before=(
            "return isinstance(error, StorageDamaged | DataDirectoryForeign | FileNotFoundError)"
        ),
        after="return True",
        breaks="An operator replaces a healthy node because a file belongs to another user.",
        caught_by=(
            "node/tests/offline/test_offline_verify.py::"
            "test_a_file_that_cannot_be_read_is_not_reported_as_damaged"
        ),
    ),
    Fault(
        name="a missing file of RocksDB is reported as unreadable, not as damage",
        file="node/offline/contents/read_only_database.py",
        before="kind = StorageDamaged if _NO_FILE in text else type(error)",
        after="kind = type(error)",
        breaks="`metastore verify` does not report that a data directory is incomplete.",
        caught_by=(
            "node/tests/offline/test_offline_verify_rocksdb.py::test_a_missing_manifest_is_damage"
        ),
    ),
    Fault(
        name="a data directory that was read only in part is reported as intact",
        file="client/command/offline/verify.py",
        before="if Verdict.UNREAD in found:",
        after="if False:",
        breaks="`metastore verify` exits with 0 although it could not read the log.",
        caught_by=(
            "client/tests/command/test_offline_commands.py::"
            "test_an_unreadable_file_causes_exit_code_3_and_is_not_reported_as_damaged"
        ),
    ),
    Fault(
        name="a node needs a folder for temporary files outside its data directory",
        file="transport/files/private_files.py",
        before="return fallback",
        after="raise",
        breaks="A gateway does not start in a container with a read-only root file system.",
        caught_by=(
            "integration/storage/test_read_only_root.py::"
            "test_a_node_its_gateway_and_the_verify_command_write_only_to_the_data_directory"
        ),
    ),
    Fault(
        name="a recovery copies the temporary files of a killed gateway",
        file="node/offline/recover.py",
        before='_NOT_COPIED = (LOCK_FILE, TEMPORARY_FOLDER, "lost+found")',
        after='_NOT_COPIED = (LOCK_FILE, "lost+found")',
        breaks=(
            "These files include a socket, which cannot be copied, so the last remaining node "
            "cannot be recovered."
        ),
        caught_by=(
            "node/tests/offline/test_offline_recover.py::"
            "test_recover_keeps_an_intact_copy_of_the_old_directory"
        ),
    ),
    Fault(
        name="a closed standard input is treated as an empty one",
        file="transport/process/standard_streams.py",
        before='raise OSError("the standard input is closed")',
        after="return 0",
        breaks="`metastore put KEY -` replaces the value with an empty value.",
        caught_by=(
            "client/tests/command/test_closed_streams.py::"
            "test_put_stores_nothing_if_the_standard_input_is_closed"
        ),
    ),
    Fault(
        name="a command does not replace standard streams that are closed",
        file="client/command/main.py",
        before="open_missing_streams()",
        after="",
        breaks="`metastore put a b >&-` stores the value and ends with a traceback.",
        caught_by=(
            "client/tests/command/test_closed_streams.py::"
            "test_commands_succeed_with_a_closed_standard_output"
        ),
    ),
    Fault(
        name="`--help` fails if the reader of its output has closed the pipe",
        file="client/command/main.py",
        before="raise click.exceptions.Exit(ExitCode.BROKEN_PIPE) from None",
        after="raise",
        breaks="`metastore --help | head -1` ends with the exit code of an error.",
        caught_by=(
            "client/tests/command/test_closed_streams.py::"
            "test_a_command_exits_silently_with_141_if_its_output_pipe_is_closed"
        ),
    ),
    Fault(
        name="data that are too large for the memory are reported as damaged",
        file="node/offline/failures.py",
        before="if isinstance(error.__context__, MemoryError):",
        after="if False:",
        breaks=(
            "On a small machine, `metastore verify` reports the intact backup of a large machine "
            "as damaged."
        ),
        caught_by=(
            "node/tests/offline/test_offline_verify.py::"
            "test_a_state_that_is_too_large_for_the_memory_is_not_reported_as_damaged"
        ),
    ),
    Fault(
        name="a sync of the log leaves the data in the cache of the disk on macOS",
        file="transport/process/system.py",
        inside="sync_data",
        before="_flush_disk_cache(descriptor)",
        after="",
        breaks="A power loss of a Mac destroys acknowledged writes.",
        caught_by=(
            "integration/systems/test_macos.py::"
            "test_a_node_of_the_test_kit_flushes_the_cache_of_the_disk_for_each_write"
        ),
    ),
    Fault(
        name="a sync of RocksDB leaves the data in the cache of the disk on macOS",
        file="engines/rocksdb/rocksdict_binding.py",
        inside="RocksdictBinding.sync",
        before="self._complete_syncs()",
        after="",
        breaks="A power loss of a Mac destroys acknowledged writes.",
        caught_by=(
            "integration/systems/test_macos.py::"
            "test_a_node_of_the_test_kit_flushes_the_cache_of_the_disk_for_each_write"
        ),
    ),
    Fault(
        name="a failed flush of the cache of the disk is ignored",
        file="transport/process/system.py",
        before="if error.errno not in _UNSUPPORTED:",
        after="if False:",
        breaks="A node on a Mac acknowledges writes that its disk could not store.",
        caught_by=(
            "transport/tests/test_system.py::"
            "test_a_sync_fails_if_the_cache_of_the_disk_is_not_flushed_although_it_could_be"
        ),
    ),
)
