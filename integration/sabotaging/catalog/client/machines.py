"""Faults in the replicated state machines of the client."""

from sabotaging.faults import Fault

RUNNING = "integration/clients/test_machines.py::"
STOPPED = "integration/clients/test_stopped_machines.py::"
VALUES = "client/tests/calls/test_machine_values.py::"

MACHINES: tuple[Fault, ...] = (
    Fault(
        name="a stored command is reported as not applied",
        file="client/machines/replicated.py",
        before="except MetastoreError as error:",
        after="except ClientMisused as error:",
        breaks="The caller repeats the command, which is then applied twice.",
        caught_by=RUNNING + "test_a_stored_command_is_never_reported_as_not_applied",
    ),
    Fault(
        name="a copy goes on after a failure in the middle of a command",
        file="client/machines/replicated.py",
        before="self._follower.forget()",
        after="pass",
        breaks="The half-applied state is used, and saved for all processes.",
        caught_by=STOPPED + "test_a_copy_starts_again_after_a_command_has_failed_only_here",
    ),
    Fault(
        name="every exception of a state machine is a result",
        file="client/machines/follower.py",
        before="except self._rejections as rejection:",
        after="except Exception as rejection:",
        breaks="A process that runs out of memory omits an acknowledged command.",
        caught_by=STOPPED + "test_a_copy_starts_again_after_a_command_has_failed_only_here",
    ),
    Fault(
        name="a linearizable read of a state machine uses the commands that have arrived",
        file="client/machines/follower.py",
        before="return await self.follow(newest)",
        after="return None",
        breaks="A process does not see a result that another process has already received.",
        caught_by=RUNNING
        + "test_a_linearizable_read_has_every_command_that_its_watch_has_not_delivered_yet",
    ),
    Fault(
        name="a copy keeps its state after a restore",
        file="client/machines/follower.py",
        before="if last is not None and last not in commands[:1]:",
        after="if False:",
        breaks="Running processes have commands that new processes lack.",
        caught_by=RUNNING
        + "test_a_copy_forgets_the_commands_that_a_restored_cluster_does_not_have",
    ),
    Fault(
        name="a copy reads the log while a saved state replaces it",
        file="client/machines/follower.py",
        before="elif head.marks == marks:",
        after="else:",
        breaks="Its state lacks the commands that were deleted meanwhile.",
        caught_by=RUNNING + "test_a_process_that_starts_while_the_state_is_saved_misses_no_command",
    ),
    Fault(
        name="a copy applies the command of a newer version",
        file="client/machines/follower.py",
        before="if version > self.version:",
        after="if False:",
        breaks="Old code gives the command another meaning.",
        caught_by=STOPPED + "test_old_processes_work_until_a_newer_version_writes",
    ),
    Fault(
        name="an old process adds a command after one of a newer version",
        file="client/machines/command_log.py",
        before="done = await self._steps.txn(value(self._newest) > self._version, [], changes)",
        after="done = await self._steps.txn(value(self._newest) > b'a', [], changes)",
        breaks="The version of the log goes back, and old processes restore a newer state.",
        caught_by=STOPPED + "test_old_processes_work_until_a_newer_version_writes",
    ),
    Fault(
        name="copies do not compare their states",
        file="client/machines/follower.py",
        before="self._digests[last.mod_revision] = digest",
        after="pass",
        breaks="Processes return different results, and no error shows it.",
        caught_by=STOPPED
        + "test_a_copy_whose_state_differs_from_a_saved_one_reports_it_and_starts_again",
    ),
    Fault(
        name="a state is saved although a command in it was skipped",
        file="client/machines/command_log.py",
        before="mod_revision(*prefix_range(self._marks)) < last.mod_revision,",
        after="",
        breaks="The skipped command returns in some processes.",
        caught_by=STOPPED + "test_a_state_that_contains_a_skipped_command_is_not_saved",
    ),
    Fault(
        name="a state is saved although it cannot be restored",
        file="client/machines/follower.py",
        before="self._restore(data, digest)",
        after="pass",
        breaks="The commands are deleted, and no new process can start.",
        caught_by=STOPPED + "test_a_state_that_would_not_come_back_is_refused_at_the_first_command",
    ),
    Fault(
        name="a state can contain the same list twice",
        file="client/machines/machine.py",
        before="if id(item) in seen:",
        after="if False:",
        breaks="A command changes two places in one process, and one place in another.",
        caught_by=VALUES + "test_a_value_that_would_change_is_refused",
    ),
)
