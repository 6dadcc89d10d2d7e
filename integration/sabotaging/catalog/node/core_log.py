"""Faults of the Raft core in the log, replication, snapshots and membership changes.

Section numbers refer to the Raft paper. Letters with a number, such as C1, are scenarios in
integration/README.md.
"""

from sabotaging.faults import Fault

_LISTENERS = "node/raft/tests/replication/test_commit_listeners.py::"

CORE_LOG: tuple[Fault, ...] = (
    Fault(
        name="a follower with a waiting read learns the commit index with the next heartbeat",
        file="node/raft/replication.py",
        before="has_reader = progress.sent_commit < progress.awaited_commit",
        after="has_reader = False",
        breaks="Some reads on followers take a heartbeat interval longer.",
        caught_by=_LISTENERS
        + "test_a_follower_with_a_waiting_read_gets_the_commit_index_with_its_acknowledgement",
    ),
    Fault(
        name="a removed node learns its removal only with a heartbeat",
        file="node/raft/replication.py",
        before="return has_reader or raft.pending_change_index > raft.log.last_applied",
        after="return has_reader",
        breaks="The leader sends no heartbeat to a removed node, so the node never stops.",
        caught_by=_LISTENERS
        + "test_all_nodes_learn_at_once_that_a_configuration_change_is_committed",
    ),
    Fault(
        name="the next leader does not know the newest commit index",
        file="node/raft/replication.py",
        before="if raft.commit_listeners is not None:",
        after="if False:",
        breaks="After a planned stop, the survivor can lack acknowledged writes.",
        caught_by=(
            "integration/simulator/tests/scenarios/test_commit_index.py::"
            "test_the_successor_of_a_stopped_leader_has_all_acknowledged_writes"
        ),
    ),
    Fault(
        name="a follower accepts a leader without its committed entries",
        file="node/raft/replication.py",
        before="_check_committed(raft, append)",
        after="pass",
        breaks="After the loss of acknowledged writes, the nodes have different data for ever.",
        caught_by=(
            "node/raft/tests/replication/test_replication.py::"
            "test_a_follower_stops_if_the_leader_contradicts_a_committed_entry"
        ),
    ),
    Fault(
        name="the leader keeps the match index of a follower that was restarted",
        file="node/raft/replication.py",
        before="progress.forget_match()",
        after="pass",
        breaks="A follower that lost unsynced entries in a power loss never gets them again.",
        caught_by=(
            "integration/simulator/tests/scenarios/test_unsynced_logs.py::"
            "test_a_follower_that_lost_its_power_gets_the_missing_entries"
        ),
    ),
    Fault(
        name="an entry of an earlier term is committed by counting replicas",
        file="node/raft/log.py",
        before="if index <= self.commit_index or not term or not self.match_term(index, term):",
        after="if index <= self.commit_index or not term:",
        breaks="A committed entry can be overwritten (§5.4.2, Figure 8; C1).",
        caught_by=(
            "node/raft/tests/replication/test_paper_safety.py::"
            "test_only_entries_of_the_leaders_term_commit_by_counting_replicas"
        ),
    ),
    Fault(
        name="a follower commits entries beyond the last entry of the message",
        file="node/raft/log.py",
        before="self.commit_to(min(leader_commit, last_new))",
        after="self.commit_to(min(leader_commit, self.last_index))",
        breaks=(
            "The follower can apply entries of an old leader that were never committed (§5.3; C2)."
        ),
        caught_by=(
            "node/raft/tests/replication/test_paper_replication.py::"
            "test_a_follower_commits_no_further_than_the_message_covers"
        ),
    ),
    Fault(
        name="an append truncates the log even if its entries match",
        file="node/raft/log.py",
        before="conflict = self.find_conflict(entries)",
        after="conflict = prev_index + 1 if entries else 0",
        breaks="A late duplicate removes entries that were acknowledged (Figure 2, rule 3; C3).",
        caught_by=(
            "node/raft/tests/replication/test_replication.py::"
            "test_a_late_duplicate_of_an_append_keeps_the_entries_after_it"
        ),
    ),
    Fault(
        name="entries are applied before they are durable on the node",
        file="node/raft/log.py",
        before="return min(self.commit_index, self.unstable.offset - 1)",
        after="return self.commit_index",
        breaks="After a crash, the state machine can be ahead of the node's own log.",
        caught_by=(
            "node/raft/tests/interface/test_limits.py::"
            "test_entries_are_applied_only_after_they_are_durable_on_this_node"
        ),
    ),
    Fault(
        name="an outdated append is acknowledged up to the last index of the log",
        file="node/raft/replication.py",
        before="return _reply(raft, append, log.commit_index)",
        after="return _reply(raft, append, log.last_index)",
        breaks=(
            "The follower acknowledges entries that it has not compared with the leader's log (C4)."
        ),
        caught_by=(
            "node/raft/tests/interface/test_core.py::"
            "test_an_outdated_append_is_answered_with_the_commit_index"
        ),
    ),
    Fault(
        name="the leader does not record that a configuration change is pending",
        file="node/raft/proposals.py",
        before="raft.pending_change_index = pending_change_index",
        breaks="Two configuration changes can be in progress at the same time (§6; E1).",
        caught_by=(
            "node/raft/tests/membership/test_membership.py::"
            "test_a_second_change_is_replaced_by_an_empty_entry_until_the_first_is_applied"
        ),
    ),
    Fault(
        name="a new leader treats inherited configuration changes as applied",
        file="node/raft/state.py",
        before="self.pending_change_index = self.log.last_index",
        breaks="The leader can start a second change before the first one is applied (E1).",
        caught_by=(
            "node/raft/tests/membership/test_membership.py::"
            "test_a_new_leader_appends_no_change_before_it_has_applied_all_inherited_entries"
        ),
    ),
    Fault(
        name="the core marks entries as durable before it handles its own messages",
        file="node/raft/ready.py",
        before="steps.append(append_reply)",
        after="steps.insert(0, append_reply)",
        breaks=(
            "`advance` returns its replies in the wrong order: the leader's own acknowledgement "
            "must be the first."
        ),
        caught_by=(
            "node/raft/tests/interface/test_core.py::"
            "test_advance_returns_the_own_acknowledgement_then_the_write_then_the_apply_reply"
        ),
    ),
    Fault(
        name="the core marks entries as applied before it marks new entries as durable",
        file="node/raft/ready.py",
        before="self._steps_on_advance = [*steps, *apply_replies]",
        after="self._steps_on_advance = [*apply_replies, *steps]",
        breaks=(
            "The leader may append the end of a joint configuration before its last write is "
            "confirmed."
        ),
        caught_by=(
            "node/raft/tests/interface/test_carrying_out.py::"
            "test_the_core_handles_its_own_acknowledgement_before_the_write_and_apply_replies"
        ),
    ),
    Fault(
        name="a new peer counts as inactive",
        file="node/raft/changes.py",
        before="recently_active=True,",
        after="recently_active=False,",
        breaks="The next quorum check deposes the leader that has just added the peer.",
        caught_by=(
            "node/raft/tests/membership/test_membership.py::"
            "test_a_leader_does_not_step_down_because_a_new_node_has_not_replied_yet"
        ),
    ),
    Fault(
        name="an acknowledgement does not free earlier messages in the send window",
        file="node/raft/progress.py",
        before="while self._window and self._window[0][0] <= index:",
        after="while self._window and self._window[0][0] == index:",
        breaks=(
            "After a lost acknowledgement, the window stays full, and replication to this follower "
            "stops."
        ),
        caught_by=(
            "node/raft/tests/replication/test_flow_control.py::"
            "test_an_acknowledgement_frees_all_messages_up_to_its_index"
        ),
    ),
    Fault(
        name="a heartbeat does not update the record of the commit index last sent",
        file="node/raft/heartbeats.py",
        before="progress.sent_commit = commit",
        breaks=(
            "If the message with a new commit index is lost, the leader does not send the index "
            "again."
        ),
        caught_by=(
            "node/raft/tests/replication/test_replication.py::"
            "test_a_commit_index_whose_message_may_be_lost_is_sent_again_after_a_heartbeat"
        ),
    ),
    Fault(
        name="an append without entries pauses a follower in the probe state",
        file="node/raft/progress.py",
        before="self.flow_paused = self.flow_paused or count > 0",
        after="self.flow_paused = True",
        breaks="The first entries for this follower wait for the next heartbeat.",
        caught_by=(
            "node/raft/tests/replication/test_replication.py::"
            "test_an_empty_append_does_not_pause_a_probe"
        ),
    ),
    Fault(
        name="a voter demoted in a joint change is not marked as a learner",
        file="node/raft/changes.py",
        before="draft.progress[node_id].is_learner = True",
        breaks="The demoted node can still start elections.",
        caught_by=(
            "node/raft/tests/membership/test_changes.py::"
            "test_a_voter_demoted_in_a_joint_change_becomes_a_learner_when_the_change_ends"
        ),
    ),
    Fault(
        name="the leader proposes the end of a joint change before it is applied",
        file="node/raft/membership.py",
        before="or raft.log.last_applied < raft.pending_change_index",
        breaks="The proposal is refused, and the leader appends a useless empty entry instead.",
        caught_by=(
            "node/raft/tests/membership/test_joint_consensus.py::"
            "test_a_joint_configuration_is_not_left_before_its_own_change_is_applied"
        ),
    ),
    Fault(
        name="a late write confirmation makes a replaced entry count as durable",
        file="node/raft/unstable.py",
        before="if own_term != term:",
        after="if own_term < term:",
        breaks="An entry that was never written to disk counts as durable (the ABA problem; C4).",
        caught_by=(
            "node/raft/tests/log/test_unstable.py::"
            "test_a_late_write_of_a_replaced_entry_is_reported_and_ignored"
        ),
    ),
    Fault(
        name="a write confirmation of an earlier term makes entries count as durable",
        file="node/raft/raft.py",
        before="durability.on_stale_storage_append_reply(self, message)",
        after="durability.on_storage_append_reply(self, message)",
        breaks=(
            "A new entry with the same index and term may not be on disk yet (the ABA problem; C4)."
        ),
        caught_by=(
            "node/raft/tests/interface/test_async_storage.py::"
            "test_a_write_confirmed_in_a_later_term_does_not_make_its_entries_stable"
        ),
    ),
    Fault(
        name="entries that replace others are not written to disk",
        file="node/raft/unstable.py",
        before="self.offset_in_progress = min(self.offset_in_progress, first)",
        breaks="After a restart, the node has the entries of the old leader.",
        caught_by=(
            "node/raft/tests/log/test_unstable.py::"
            "test_new_entries_replace_overlapping_ones_and_lower_the_in_progress_mark"
        ),
    ),
    Fault(
        name="a heartbeat contains a commit index above the follower's match index",
        file="node/raft/heartbeats.py",
        before="commit = min(progress.match_index, commit_index)",
        after="commit = commit_index",
        breaks="The follower can commit entries that differ from the leader's entries (§5.3).",
        caught_by=(
            "node/raft/tests/replication/test_paper_replication.py::"
            "test_a_heartbeat_commits_no_entries_that_the_leader_has_not_matched"
        ),
    ),
    Fault(
        name="a follower installs a snapshot that is older than its commit index",
        file="node/raft/snapshotting.py",
        before="if snapshot.index <= raft.log.commit_index:",
        after="if snapshot.index == raft.log.commit_index:",
        breaks="A snapshot that is sent twice removes acknowledged entries (D1).",
        caught_by=(
            "node/raft/tests/log/test_snapshots.py::"
            "test_an_outdated_snapshot_does_not_change_the_log"
        ),
    ),
    Fault(
        name="a snapshot replaces a log that already contains its last entry",
        file="node/raft/snapshotting.py",
        before="if raft.log.match_term(snapshot.index, snapshot.term):",
        after="if False:",
        breaks="Acknowledged entries after the snapshot are lost (§7, step 6; D1).",
        caught_by=(
            "node/raft/tests/log/test_snapshots.py::"
            "test_a_snapshot_that_the_log_already_contains_does_not_replace_the_log"
        ),
    ),
    Fault(
        name="any acknowledgement ends the transfer of a snapshot",
        file="node/raft/replication.py",
        before="elif progress.match_index + 1 >= raft.log.first_index:",
        after="elif progress.match_index >= 0:",
        breaks=(
            "After an old acknowledgement, the leader sends the same snapshot again and again (D2)."
        ),
        caught_by=(
            "node/raft/tests/log/test_snapshots.py::"
            "test_an_acknowledgement_below_the_snapshot_index_does_not_end_the_transfer"
        ),
    ),
    Fault(
        name="a new leader accepts a membership change before its first commit",
        file="node/raft/node.py",
        before="return is_settled and is_free and raft.has_committed_in_term",
        after="return is_settled and is_free",
        breaks=(
            "The changes of two leaders can lead to quorums without a common node (the flaw found "
            "in 2015; E1)."
        ),
        caught_by=(
            "node/raft/tests/membership/test_change_readiness.py::"
            "test_a_leader_that_has_committed_nothing_in_its_term_may_not_propose_a_change"
        ),
    ),
    Fault(
        name="an outdated rejection moves the next index of a follower back",
        file="node/raft/progress.py",
        before="if rejected != self.next_index - 1:",
        after="if rejected > self.next_index - 1:",
        breaks="The leader repeats entries that the follower already has (§5.3).",
        caught_by=(
            "node/raft/tests/replication/test_progress.py::"
            "test_a_rejection_moves_next_back_unless_it_is_stale"
        ),
    ),
    Fault(
        name="a witness gets entries before a voter with data has stored them",
        file="node/raft/replication.py",
        before="if to in raft.witnesses:",
        after="if False:",
        breaks=(
            "After a power loss, the witness votes for no candidate, because its log is ahead of "
            "all others."
        ),
        caught_by=(
            "node/raft/tests/interface/test_async_storage.py::"
            "test_a_witness_receives_entries_only_after_a_voter_with_data_has_stored_them"
        ),
    ),
)
