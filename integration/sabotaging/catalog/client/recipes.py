"""Faults in the recipes of the client."""

from sabotaging.faults import Fault

RECIPES: tuple[Fault, ...] = (
    Fault(
        name="a mirror waits for more after each change",
        file="client/recipes/mirror.py",
        before="elif count >= IN_ADVANCE_MIN or (self._was_current and not feed.is_current):",
        after="elif count:",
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
        name="a worker remembers only its newest lease",
        file="client/recipes/registry.py",
        before="self._own_leases.add(lease.id)",
        after="self._own_leases = {lease.id}",
        breaks="The worker takes its own key for that of a rival, and stays missing.",
        caught_by=(
            "integration/clients/test_recipes.py::"
            "test_a_worker_does_not_take_its_own_unconfirmed_announcement_for_a_rival"
        ),
    ),
    Fault(
        name="a barrier shares the queue of a lock",
        file="client/recipes/barrier.py",
        before='self._queue = LockQueue(self._steps, to_name(name) + b"/parties")',
        after="self._queue = LockQueue(self._steps, to_name(name))",
        breaks="The barrier opens before all clients have arrived.",
        caught_by=(
            "integration/clients/test_recipes.py::test_recipes_of_one_name_do_not_mix_their_data"
        ),
    ),
)
