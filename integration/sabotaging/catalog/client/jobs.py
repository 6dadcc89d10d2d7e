"""Faults in `every` and `once`."""

from sabotaging.faults import Fault

EVERY = "integration/jobs/test_every.py::"
ONCE = "integration/jobs/test_once.py::"
PROGRAMS = "integration/jobs/test_programs.py::"
LOST = EVERY + "test_a_run_that_has_lost_its_lease_is_repeated_unless_at_most_once"

JOBS: tuple[Fault, ...] = (
    Fault(
        name="jobs: a tick is claimed without the lease",
        file="client/jobs/runner.py",
        before="request = ops.txn(entry.ownership if is_claim else [], [change])",
        after="request = ops.txn([], [change])",
        breaks="A process that is no longer the leader begins a run.",
        caught_by=EVERY + "test_a_leader_that_has_not_noticed_its_loss_begins_no_run",
    ),
    Fault(
        name="jobs: a former leader overwrites the record",
        file="client/jobs/runner.py",
        before="if found.writer != entry.revision:",
        after="if False:",
        breaks="A late result hides the run of the new leader, and moves the next tick back.",
        caught_by=LOST + "[False]",
    ),
    Fault(
        name="jobs: a repeated write counts as that of another process",
        file="client/jobs/runner.py",
        before="if found.writer != entry.revision:",
        after="if True:",
        breaks="After a lost reply, a job with at_most_once drops the tick that it has claimed.",
        caught_by=EVERY + "test_writes_whose_replies_are_lost_repeat_no_tick",
    ),
    Fault(
        name="jobs: at_most_once repeats an interrupted run",
        file="client/jobs/periodic.py",
        before="if record.current is not None and self._at_most_once:",
        after="if False:",
        breaks="A tick runs twice.",
        caught_by=LOST + "[True]",
    ),
    Fault(
        name="jobs: an interrupted run is not repeated",
        file="client/jobs/periodic.py",
        before="if record.current is not None:",
        after="if False:",
        breaks="A tick is dropped.",
        caught_by=LOST + "[False]",
    ),
    Fault(
        name="jobs: a new leader ignores the clock of the job",
        file="client/jobs/schedule.py",
        before="if is_current or 0 < stored_ms - self._time_ms <= STEP_MS:",
        after="if False:",
        breaks="A clock that is behind repeats ticks.",
        caught_by=EVERY + "test_a_clock_that_is_behind_repeats_no_tick_after_a_restart",
    ),
    Fault(
        name="jobs: a hand-over counts as an outage",
        file="client/jobs/schedule.py",
        before="if is_current or 0 < stored_ms - self._time_ms <= STEP_MS:",
        after="if 0 < stored_ms - self._time_ms <= STEP_MS:",
        breaks="A clock that is ahead drops ticks.",
        caught_by=EVERY + "test_a_hand_over_neither_repeats_nor_drops_a_tick[300]",
    ),
    Fault(
        name="jobs: a tick from a wrong clock stays the next one",
        file="client/jobs/periodic.py",
        before="due_ms = min(record.next_tick_ms, following_ms)",
        after="due_ms = record.next_tick_ms",
        breaks="A clock that was a year ahead stops the job for a year.",
        caught_by=EVERY + "test_a_tick_from_next_year_does_not_stop_the_job",
    ),
    Fault(
        name="jobs: close does not wait for a run",
        file="client/jobs/periodic.py",
        before="while busy := [one.name for one in awaited if one.is_busy]:",
        after="while False:",
        breaks="A run loses its client at a clean exit, and is repeated.",
        caught_by=PROGRAMS + "test_a_program_that_ends_finishes_its_run_with_an_open_client",
    ),
    Fault(
        name="jobs: a waiter of once does not read the record again",
        file="client/jobs/once.py",
        before="if await self._is_done():",
        after="if await self._is_done() and False:",
        breaks="Each process that has waited runs the function, too.",
        caught_by=ONCE + "test_one_process_runs_the_function_and_the_others_wait",
    ),
    Fault(
        name="jobs: a failure of once counts as done",
        file="client/jobs/record.py",
        before='return self.last is not None and self.last.outcome == "ok"',
        after="return self.last is not None",
        breaks="The other processes continue without the work of the function.",
        caught_by=ONCE + "test_the_caller_gets_the_exception_and_the_next_process_tries",
    ),
    Fault(
        name="jobs: the master of gunicorn runs the jobs",
        file="client/jobs/servers.py",
        before="if os.getpid() != master_id:",
        after="if True:",
        breaks="After a reload, the master is a candidate, and can run the job.",
        caught_by=PROGRAMS + "test_the_jobs_of_gunicorn_run_in_its_workers_also_after_a_reload",
    ),
    Fault(
        name="jobs: the reloader of a development server runs the jobs",
        file="client/jobs/servers.py",
        before="elif not _is_reloader():",
        after="else:",
        breaks="After an edit, the job still runs the old code.",
        caught_by="integration/frameworks/test_web_servers.py::"
        "test_a_development_server_runs_the_job_in_its_child_with_the_edited_code",
    ),
)
