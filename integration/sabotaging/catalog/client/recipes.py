"""Faults in the recipes of the client."""

from sabotaging.faults import Fault

OTHERS = "client/tests/coordination/test_recipes.py::"
QUEUE = "client/tests/coordination/test_queue.py::"

RECIPES: tuple[Fault, ...] = (
    Fault(
        name="a mirror waits for more after each change",
        file="client/recipes/mirror.py",
        before="wait_s, count = 0.0, count + 1",
        after="wait_s, count = SETTLE_S, 0",
        breaks="Each access takes a second while the keys change all the time.",
        caught_by=(
            "integration/clients/test_mirror.py::"
            "test_an_access_to_a_mirror_returns_while_the_keys_change_all_the_time"
        ),
    ),
    Fault(
        name="a closed mirror keeps a watch that it opened later",
        file="client/recipes/mirror.py",
        inside="_Copy._catch_up",
        before="if self._is_closed:",
        after="if False:",
        breaks="The node sends changes that no thread reads.",
        caught_by=(
            "integration/clients/test_mirror.py::"
            "test_a_mirror_that_is_closed_while_it_reads_the_keys_keeps_no_watch"
        ),
    ),
    Fault(
        name="a mirror continues after an interrupted update",
        file="client/recipes/mirror.py",
        before="if not isinstance(error, MetastoreError):",
        after="if False:",
        breaks="After Ctrl-C, a key keeps its old value.",
        caught_by=(
            "integration/clients/test_mirror.py::"
            "test_a_mirror_loses_no_change_when_ctrl_c_interrupts_an_access"
        ),
    ),
    Fault(
        name="a barrier shares the queue of a lock",
        file="client/recipes/barrier.py",
        before='self._name = to_name(name) + b"/parties"',
        after="self._name = to_name(name)",
        breaks="The barrier opens before all clients have arrived.",
        caught_by=OTHERS + "test_recipes_of_one_name_do_not_mix_their_data",
    ),
    Fault(
        name="a barrier counts the parties of its last round",
        file="client/recipes/barrier.py",
        before="if sum(one.create_revision > changed for one in view.entries) >= self._parties:",
        after="if len(view.entries) >= self._parties:",
        breaks="The barrier opens before all clients have arrived.",
        caught_by=OTHERS + "test_a_barrier_stays_open_for_latecomers_but_not_for_a_second_round",
    ),
    Fault(
        name="a job can be ended by a worker that has lost it",
        file="client/leases/lease_state.py",
        before="return [lease_of(self.key) == self.lease.id, "
        "create_revision(self.key) <= self.revision]",
        after="return [lease_of(self.key) == self.lease.id]",
        breaks="A job leaves the queue although its present worker may still fail.",
        caught_by=QUEUE + "test_a_worker_whose_job_another_one_has_taken_cannot_end_it",
    ),
    Fault(
        name="an idle mirror does not wait for the changes that its node has held back",
        file="client/recipes/mirror.py",
        before="elif count >= IN_ADVANCE_MIN and not is_behind:",
        after="elif False:",
        breaks="A program gets an old value while the mirror counts as current.",
        caught_by=OTHERS
        + "test_the_first_access_to_an_idle_mirror_gets_the_changes_that_the_node_held_back",
    ),
    Fault(
        name="a claim that no worker has received counts as an attempt",
        file="client/recipes/job.py",
        before="entry.lease.counts[taken] = attempts",
        after="pass",
        breaks="A job dies although no worker has tried it.",
        caught_by=QUEUE + "test_a_claim_that_no_worker_has_received_is_no_attempt",
    ),
)
