"""Faults in leader leases and read indexes, and in the votes that could end a lease too early.

Each of these faults was once a defect. References such as (F2) name scenarios in
integration/README.md.
"""

from sabotaging.faults import Fault

_PLAYS = "integration/simulator/tests/scenarios/test_stale_reads.py::"
_LEASES = "node/raft/tests/reads/test_leases.py::"
_RESET = _PLAYS + "test_reset_connections_elect_no_new_leader_while_the_lease_is_valid"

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
    Fault(
        name="a follower promises nothing for the lease of its leader",
        file="node/raft/heartbeats.py",
        before="if heartbeat.asks_for_promise:",
        after="if False:",
        breaks="A replaced leader serves old data by its lease (F2).",
        caught_by="integration/simulator/tests/test_seeds.py::"
        "test_resets_of_connections_under_reads_by_the_lease_cause_no_violation",
    ),
    Fault(
        name="a restarted node campaigns after a reset, despite its former promise",
        file="node/runtime/failover.py",
        before="if is_flapping or self._former_lease.is_running:",
        after="if is_flapping:",
        breaks="A replaced leader serves old data by its lease (F2).",
        caught_by=_RESET,
    ),
    Fault(
        name="a promise ends when the follower sees a higher term",
        file="node/raft/elections.py",
        before="if raft.is_promised and not request.forced:",
        after="if False:",
        breaks="A replaced leader serves old data by its lease (F2).",
        caught_by="node/raft/tests/elections/test_succession.py::"
        "test_a_promise_lasts_although_the_follower_has_seen_a_higher_term",
    ),
    Fault(
        name="a new leader has a lease that nobody has promised",
        file="node/raft/state.py",
        before="self.reads = ReadQueue(self.ticks if is_lease_based else -NO_LIMIT)",
        after="self.reads = ReadQueue(self.ticks)",
        breaks="A replaced leader serves old data by its lease (F2).",
        caught_by=_LEASES + "test_replies_that_promise_nothing_give_no_lease",
    ),
    Fault(
        name="heartbeats that confirm a round ask for no promise",
        file="node/raft/read_queue.py",
        before="return bool(self._rounds)",
        after="return bool(self._rounds) and not self.pending",
        breaks="A replaced leader serves old data by its lease (F2).",
        caught_by=_LEASES + "test_every_heartbeat_that_can_confirm_a_round_asks_for_a_promise",
    ),
)
