"""Faults in the integrations with APScheduler, Celery and pydantic-settings."""

from sabotaging.faults import Fault

TESTS = "integration/frameworks/test_libraries.py::"

INTEGRATIONS: tuple[Fault, ...] = (
    Fault(
        name="integrations: a run is recorded without the leadership",
        file="client/integrations/last_runs.py",
        before="if self._store.txn(is_leader, [put]):",
        after="if self._store.txn([], [put]):",
        breaks="A former leader starts a run that the new leader starts, too.",
        caught_by=TESTS + "test_a_leader_that_has_not_noticed_its_loss_records_no_run",
    ),
    Fault(
        name="integrations: APScheduler ignores the runs of the last leader",
        file="client/integrations/apscheduler.py",
        before="self._continue_after(job, runs.times[name], now)",
        after="pass",
        breaks="A hand-over repeats runs.",
        caught_by=TESTS + "test_apscheduler_continues_in_the_same_rhythm_after_a_kill",
    ),
    Fault(
        name="integrations: beat does not record a run",
        file="client/integrations/celery.py",
        before="self._runs.record({entry.name: following.last_run_at}, self.schedule)",
        after="pass",
        breaks="A hand-over repeats tasks.",
        caught_by=TESTS + "test_celery_beat_neither_repeats_nor_drops_a_task_at_a_hand_over",
    ),
    Fault(
        name="integrations: the log contains an invalid setting",
        file="client/integrations/pydantic_settings.py",
        before="LOG.error(text, self._prefix, _describe(error))",
        after="LOG.error(text, self._prefix, error)",
        breaks="A password with a wrong form appears in the log.",
        caught_by=TESTS + "test_live_settings_keep_the_last_valid_value",
    ),
)
