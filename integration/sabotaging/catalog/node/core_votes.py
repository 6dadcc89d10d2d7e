"""Faults of the Raft core in elections, leadership and reads.

§5.1 to §6 are sections of the Raft paper. §3.10, §4.2.3, §6.2 and §6.4 are sections of Raft's
dissertation. Letters with a number, such as B3, are scenarios in integration/README.md.
"""

from sabotaging.faults import Fault

CORE_VOTES: tuple[Fault, ...] = (
    Fault(
        name="a node votes twice in one term",
        file="node/raft/elections.py",
        before="or (raft.voted_for == NO_NODE and raft.leader_id == NO_NODE)",
        after="or raft.leader_id == NO_NODE",
        breaks="Two leaders can be elected in one term (§5.2, Election Safety; A1).",
        caught_by=(
            "node/raft/tests/elections/test_paper_elections.py::"
            "test_a_server_votes_for_at_most_one_candidate_in_a_term"
        ),
    ),
    Fault(
        name="a node votes although it follows a leader of the same term",
        file="node/raft/elections.py",
        before="or (raft.voted_for == NO_NODE and raft.leader_id == NO_NODE)",
        after="or raft.voted_for == NO_NODE",
        breaks="A late candidate gets votes in a term that already has a leader (§5.2; B3).",
        caught_by=(
            "node/raft/tests/elections/test_paper_elections.py::"
            "test_a_server_that_follows_the_leader_of_a_term_grants_no_vote_in_that_term"
        ),
    ),
    Fault(
        name="a node starts an election before it has applied a committed change",
        file="node/raft/elections.py",
        before="if _has_unapplied_change(raft):",
        after="if False:",
        breaks="The node counts votes with an outdated configuration (etcd#12133; E1).",
        caught_by=(
            "node/raft/tests/membership/test_membership.py::"
            "test_a_node_with_a_committed_but_unapplied_change_does_not_campaign"
        ),
    ),
    Fault(
        name="replies of learners count in the quorum check",
        file="node/raft/configuration.py",
        before="result = joint_vote(configuration.voters, configuration.voters_outgoing, active)",
        after=(
            "result = joint_vote(self.progress, (), {n: p.recently_active for n, p in "
            "self.progress.items()})"
        ),
        breaks=(
            "A leader that only learners can reach does not step down (§6.2 of the dissertation; "
            "B6)."
        ),
        caught_by=(
            "node/raft/tests/elections/test_check_quorum.py::"
            "test_replies_of_learners_do_not_count_in_the_quorum_check"
        ),
    ),
    Fault(
        name="the target of a leadership transfer starts with a pre-vote",
        file="node/raft/elections.py",
        before="maybe_campaign(raft, pre_vote=False, forced=True, cause=message)",
        after="maybe_campaign(raft, pre_vote=raft.config.pre_vote, forced=True, cause=message)",
        breaks=(
            "The transfer takes one more round trip, during which the leader accepts no writes "
            "(§3.10)."
        ),
        caught_by=(
            "node/raft/tests/elections/test_transfer.py::"
            "test_the_target_of_a_leadership_transfer_campaigns_without_a_pre_vote"
        ),
    ),
    Fault(
        name="the lease of the old leader blocks a leadership transfer",
        file="node/raft/elections.py",
        before="maybe_campaign(raft, pre_vote=False, forced=True, cause=message)",
        after="maybe_campaign(raft, pre_vote=False, forced=False, cause=message)",
        breaks=(
            "The voters ignore the new candidate while the old leader is active, so the transfer "
            "fails (§4.2.3)."
        ),
        caught_by=(
            "node/raft/tests/elections/test_check_quorum.py::"
            "test_a_leadership_transfer_needs_no_pre_vote_and_bypasses_the_lease"
        ),
    ),
    Fault(
        name="a request for a pre-vote in an earlier term gets no reply",
        file="node/raft/raft.py",
        before="elections.refuse_vote(self, message)",
        after="pass",
        breaks="While a cluster is migrated to PreVote, it can remain without a leader (B5).",
        caught_by=(
            "node/raft/tests/elections/test_prevote.py::"
            "test_a_cluster_that_migrates_to_pre_vote_can_elect_a_leader"
        ),
    ),
    Fault(
        name="a longer log counts more than a later last term",
        file="node/raft/log.py",
        before="return (term, index) >= (self.last_term, self.last_index)",
        after="return index >= self.last_index",
        breaks=(
            "A leader that lacks committed entries can be elected (§5.4.1, Leader Completeness)."
        ),
        caught_by=(
            "node/raft/tests/replication/test_paper_safety.py::"
            "test_a_voter_denies_its_vote_if_its_own_log_is_more_up_to_date"
        ),
    ),
    Fault(
        name="a later reply of a voter replaces its first vote",
        file="node/raft/configuration.py",
        before="self.votes.setdefault(node_id, granted)",
        after="self.votes[node_id] = granted",
        breaks="A delayed reply can change the result of an election (B1).",
        caught_by=(
            "node/raft/tests/membership/test_configuration.py::"
            "test_only_the_first_vote_of_a_node_counts"
        ),
    ),
    Fault(
        name="an election in a joint configuration needs only the new majority",
        file="node/raft/quorum.py",
        before="results = {majority_vote(voters, votes), majority_vote(outgoing, votes)}",
        after="results = {majority_vote(voters, votes)}",
        breaks="The old and the new majority can elect one leader each (§6).",
        caught_by=(
            "node/raft/tests/membership/test_joint_consensus.py::"
            "test_an_election_in_a_joint_configuration_needs_both_majorities"
        ),
    ),
    Fault(
        name="a commit in a joint configuration needs only the new majority",
        file="node/raft/quorum.py",
        before="return min(majority_commit(voters, match), majority_commit(outgoing, match))",
        after="return majority_commit(voters, match)",
        breaks="An entry counts as committed although the old majority has not stored it (§6).",
        caught_by=(
            "node/raft/tests/membership/test_two_removals.py::"
            "test_the_old_majority_still_counts_until_the_joint_configuration_is_left"
        ),
    ),
    Fault(
        name="half of an even number of voters is enough to commit an entry",
        file="node/raft/quorum.py",
        before="return indexes[size - (size // 2 + 1)]",
        after="return indexes[size // 2]",
        breaks="Two halves of the cluster can commit different entries (§5.3).",
        caught_by=(
            "node/raft/tests/membership/test_quorum.py::"
            "test_an_index_is_committed_when_a_majority_holds_it"
        ),
    ),
    Fault(
        name="a node that steps down within a term deletes its vote",
        file="node/raft/state.py",
        inside="RaftState.reset",
        before="self.leader_id = NO_NODE",
        after="self.leader_id = self.voted_for = NO_NODE",
        breaks="The node can vote for a second candidate in the same term (B3).",
        caught_by=(
            "node/raft/tests/elections/test_paper_elections.py::"
            "test_a_server_votes_for_at_most_one_candidate_in_a_term"
        ),
    ),
    Fault(
        name="a leader without a quorum does not step down",
        file="node/raft/leadership.py",
        before="raft.become_follower(raft.term, NO_NODE)",
        after="pass",
        breaks="Clients wait for this leader in vain or get old data from it (§6.2; B7).",
        caught_by=(
            "node/raft/tests/elections/test_check_quorum.py::"
            "test_a_leader_without_replies_steps_down"
        ),
    ),
    Fault(
        name="votes and acknowledgements are sent before they are durable",
        file="node/raft/state.py",
        before="if type(message) in PROMISES:",
        after="if type(message) in PROMISES and message.to == self.id:",
        breaks="After a power loss, a node can vote a second time in the same term (§5.2; A1).",
        caught_by=(
            "node/raft/tests/interface/test_async_storage.py::"
            "test_a_vote_is_sent_only_after_it_is_written"
        ),
    ),
    Fault(
        name="a vote without a new term is not synced",
        file="node/raft/ready.py",
        before="!= (self._hard_state.term, self._hard_state.voted_for)",
        after="!= (self._hard_state.term, hard_state.voted_for)",
        breaks=(
            "After a power loss, the vote is missing, and the node can vote again in this term "
            "(A1)."
        ),
        caught_by="node/raft/tests/interface/test_core.py::test_a_vote_alone_needs_a_sync",
    ),
    Fault(
        name="a new leader serves reads before its first commit",
        file="node/raft/reads.py",
        before="if not raft.has_committed_in_term:",
        after="if False:",
        breaks="A read can miss a write that was already acknowledged (§6.4; F1).",
        caught_by=(
            "node/raft/tests/reads/test_read_index.py::"
            "test_a_new_leader_answers_no_read_before_it_commits_in_its_term"
        ),
    ),
    Fault(
        name="replies to earlier heartbeats confirm a later read",
        file="node/raft/read_queue.py",
        before="self.pending.append(PendingRead(self.sequence, read_index, request))",
        after="self.pending.append(PendingRead(self.sequence - 1, read_index, request))",
        breaks="A deposed leader can serve a read with old data (F2).",
        caught_by=(
            "node/raft/tests/reads/test_read_index.py::"
            "test_late_heartbeat_replies_do_not_confirm_later_reads"
        ),
    ),
    Fault(
        name="the lease for reads is longer than the election timeout",
        file="node/raft/reads.py",
        before=(
            "return raft.ticks - raft.reads.lease_tick <= raft.config.election_timeout_ticks - 3"
        ),
        after="return raft.ticks - raft.reads.lease_tick <= raft.config.election_timeout_ticks * 2",
        breaks="Another leader can be elected while the old one still serves reads (§6.4.1).",
        caught_by=(
            "node/raft/tests/reads/test_leases.py::"
            "test_a_lease_ends_before_the_followers_may_elect_another_leader"
        ),
    ),
    Fault(
        name="a leader keeps its lease for reads during a leadership transfer",
        file="node/raft/replication.py",
        before="raft.timeout_now_sent = True",
        breaks=(
            "The next leader can be elected during the lease, while the old one still serves reads "
            "(§3.10, §6.4.1)."
        ),
        caught_by=(
            "node/raft/tests/reads/test_leases.py::"
            "test_a_leader_has_no_lease_during_a_leadership_transfer"
        ),
    ),
    Fault(
        name="a configuration change does not end the lease for reads",
        file="node/raft/membership.py",
        before="raft.reads.end_lease()",
        breaks=(
            "After two changes, other nodes can elect a leader while the old one still serves "
            "reads."
        ),
        caught_by=(
            "node/raft/tests/reads/test_leases.py::"
            "test_a_change_of_the_configuration_ends_the_lease_until_the_new_quorum_answers"
        ),
    ),
    Fault(
        name="a leader that is not a voter serves reads without asking the only voter",
        file="node/raft/reads.py",
        before="return configuration.is_singleton and raft.id in configuration.voters",
        after="return configuration.is_singleton",
        breaks=(
            "The only voter can become the leader and commit writes that the old leader does not "
            "return (C6)."
        ),
        caught_by=(
            "node/raft/tests/reads/test_leases.py::"
            "test_a_removed_leader_needs_a_reply_of_the_remaining_voter_to_confirm_a_read"
        ),
    ),
)
