"""Faults in leader leases and read indexes, and in the votes that could end a lease too early.

Each of these faults was once a defect. References such as (F2) name scenarios in
integration/README.md.
"""

from sabotaging.faults import Fault

_PLAYS = "integration/simulator/tests/scenarios/test_stale_reads.py::"

READS: tuple[Fault, ...] = (
    Fault(
        name="a candidate requests votes before its own vote is durable",
        file="node/runtime/effects.py",
        before="elif type(message) is RequestVote:",
        after="elif False:",
        breaks=(
            "After a power loss, a node can be elected twice in one term, with two different logs "
            "(A1)."
        ),
        caught_by=(
            "node/tests/loop/test_effects.py::"
            "test_a_candidate_requests_votes_only_after_its_own_vote_is_durable"
        ),
    ),
    Fault(
        name="all nodes use the same ids for their read-index requests",
        file="node/requests/pending_reads.py",
        before='return self.asker + self._sequence.to_bytes(8, "big")',
        after='return self._sequence.to_bytes(8, "big")',
        breaks=(
            "A reply to another node's earlier request confirms a later read, which returns old "
            "data (F1)."
        ),
        caught_by=_PLAYS + "test_a_reply_to_a_forwarded_read_request_does_not_confirm_another_read",
    ),
    Fault(
        name="a restarted node votes while a leader may still hold a lease",
        file="node/runtime/message_filter.py",
        before="if self._former_lease.refuses(message):",
        after="if False:",
        breaks="The old leader still returns old data after the election of a new leader (F2).",
        caught_by=_PLAYS
        + "test_a_restarted_node_elects_no_new_leader_while_a_leader_lease_may_be_valid",
    ),
    Fault(
        name="heartbeat replies from before a pause renew the lease of a leader",
        file="node/raft/read_queue.py",
        before="self._rounds.clear()",
        breaks="After the pause, a replaced leader returns old data (F2).",
        caught_by=_PLAYS + "test_replies_from_before_a_pause_do_not_renew_the_lease_of_the_leader",
    ),
    Fault(
        name="a lease read does not check whether the process was paused",
        file="node/runtime/ticks.py",
        before="return self._clock() < self.next_s",
        after="return True",
        breaks=(
            "After a pause in the middle of a loop turn, a replaced leader returns old data (F2)."
        ),
        caught_by=_PLAYS + "test_a_pause_in_the_middle_of_a_loop_turn_ends_the_lease_of_the_leader",
    ),
)
