"""Faults in the recipes and in the replicated state machines of the client."""

from sabotaging.faults import Fault

RECIPES: tuple[Fault, ...] = (
    Fault(
        name="a stored command is reported as not applied",
        file="client/replicas/replica.py",
        before="except (OperationalError, ClientMisused) as error:",
        after="except ClientMisused as error:",
        breaks="The caller repeats the command, which is then applied twice.",
        caught_by=(
            "integration/clients/test_replicas.py::"
            "test_a_stored_command_is_never_reported_as_not_applied"
        ),
    ),
    Fault(
        name="a state is saved although it cannot be decoded",
        file="client/replicas/machine.py",
        before="decode(data)",
        after="pass",
        breaks="The commands are deleted, and no new process can start.",
        caught_by=(
            "integration/clients/test_replicas.py::"
            "test_a_state_that_could_not_be_restored_does_not_replace_the_commands"
        ),
    ),
    Fault(
        name="a replica keeps its state after a restore",
        file="client/replicas/replica.py",
        before="if newest < self._applied:",
        after="if False:",
        breaks="Running processes have commands that new processes lack.",
        caught_by=(
            "integration/clients/test_replicas.py::"
            "test_a_replica_forgets_the_commands_that_a_restored_cluster_does_not_have"
        ),
    ),
    Fault(
        name="a mirror waits for more after each change",
        file="client/recipes/mirror.py",
        before="if count < IN_ADVANCE_MIN:",
        after="if not count:",
        breaks="Each access takes a second while the keys change all the time.",
        caught_by=(
            "integration/clients/test_mirror.py::"
            "test_an_access_to_a_mirror_returns_while_the_keys_change_all_the_time"
        ),
    ),
    Fault(
        name="a closed mirror keeps a watch that it opened later",
        file="client/recipes/mirror.py",
        before="if self._is_closed:",
        after="if False:",
        breaks="An iteration over the changes does not end.",
        caught_by=(
            "integration/clients/test_mirror.py::"
            "test_a_mirror_that_is_closed_while_it_reads_the_keys_opens_no_watch"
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
