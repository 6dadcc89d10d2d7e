"""Faults in membership changes, the member list and witnesses.

References such as (E3) name scenarios in integration/README.md. References such as (§4.2.2)
name sections of Raft's dissertation.
"""

from sabotaging.faults import Fault

MEMBERS: tuple[Fault, ...] = (
    Fault(
        name="a member can register with a different data directory",
        file="node/membership/planning.py",
        before="elif listed.directory_id not in (0, directory_id):",
        after="elif False:",
        breaks=(
            "A node that lost its data can vote twice in one term, and for leaders without "
            "acknowledged writes (E3)."
        ),
        caught_by=(
            "node/membership/tests/planning/test_planning.py::"
            "test_registering_a_member_with_a_different_data_directory_is_refused"
        ),
    ),
    Fault(
        name="the id of a removed node can be added again",
        file="node/membership/planning.py",
        inside="_add",
        before="if node_id in draft.membership.removed:",
        after="if False:",
        breaks="Some members refuse the node because of its removal, and others accept it (E5).",
        caught_by=(
            "node/membership/tests/planning/test_planning.py::"
            "test_a_removed_node_cannot_be_added_again"
        ),
    ),
    Fault(
        name="a removed node can join again",
        file="node/membership/planning.py",
        before="if node_id in membership.removed:",
        after="if False:",
        breaks="A removed node becomes a member again when it restarts (E5).",
        caught_by="node/membership/tests/planning/test_planning.py::"
        "test_a_removed_node_cannot_join_again",
    ),
    Fault(
        name="the next membership change clears the list of removed ids",
        file="node/membership/member_record.py",
        before="removed=tuple(sorted(excluded.union(self.removed))),",
        after="removed=tuple(sorted(excluded)),",
        breaks="A removed member can return (E5).",
        caught_by=(
            "node/membership/tests/test_member_record.py::"
            "test_the_id_of_a_removed_member_stays_in_the_list_of_removed_ids"
        ),
    ),
    Fault(
        name="a learner that is behind is promoted to voter",
        file="node/membership/planning.py",
        before="if not draft.is_caught_up(node_id):",
        after="if False:",
        breaks="Writes can wait until the new voter has caught up.",
        caught_by=(
            "node/membership/tests/planning/test_planning.py::"
            "test_a_learner_that_is_behind_is_not_promoted"
        ),
    ),
    Fault(
        name="a membership change that would lose the quorum is accepted",
        file="node/membership/validation.py",
        before="if len(half) - len(missing) < len(half) // 2 + 1:",
        after="if False:",
        breaks="The cluster stops, and cannot undo the change without a quorum.",
        caught_by=(
            "node/membership/tests/planning/test_planning_voters.py::"
            "test_a_quorum_refusal_lists_the_missing_voters"
        ),
    ),
    Fault(
        name="a membership change is accepted while another one is in progress",
        file="node/membership/manager.py",
        before=(
            "return self._pending is not None or self._transfer.is_running or not "
            "core.may_propose_change"
        ),
        after="return self._transfer.is_running",
        breaks=(
            "The first request gets no reply, and the second change is based on an old member list "
            "(E1)."
        ),
        caught_by=(
            "node/membership/tests/test_manager.py::"
            "test_a_joint_change_is_answered_at_its_end_and_blocks_other_changes_until_then"
        ),
    ),
    Fault(
        name="a removed leader transfers its leadership to another removed node",
        file="node/membership/manager.py",
        before="alive = set(self.presence.alive()).difference(leaves)",
        after="alive = set(self.presence.alive())",
        breaks=(
            "The two nodes transfer the leadership to each other, and the removal never happens."
        ),
        caught_by=(
            "node/membership/tests/test_manager_handover.py::"
            "test_a_leader_that_is_removed_with_others_hands_over_to_a_member_that_stays"
        ),
    ),
    Fault(
        name="entries for a witness contain their data",
        file="node/storage/witness.py",
        before="Entry(entry.term, entry.index) if entry.type is EntryType.NORMAL else entry",
        after="entry",
        breaks="The witness stores user data, which it must never have.",
        caught_by=(
            "node/tests/storage/test_witness.py::"
            "test_a_witness_receives_entries_without_data_and_other_nodes_complete_entries"
        ),
    ),
    Fault(
        name="a removed leader stops as soon as its removal is committed",
        file="node/membership/manager.py",
        before="self._farewell_ticks = self._timeout_ticks",
        after="pass",
        breaks="The other members may never receive the commit index of the removal (§4.2.2; E2).",
        caught_by=(
            "node/membership/tests/test_manager_handover.py::"
            "test_a_leader_that_commits_its_own_removal_runs_on_for_an_election_timeout"
        ),
    ),
    Fault(
        name="a leader being removed sends a witness entries that no other voter has",
        file="node/raft/witnesses.py",
        before="staying = raft.configuration.voters - raft.witnesses - raft.leaving[1]",
        after="staying = raft.configuration.voters - raft.witnesses",
        breaks=(
            "After the removal, the witness votes for no remaining node, because their logs are "
            "shorter."
        ),
        caught_by=(
            "node/raft/tests/interface/test_async_storage.py::"
            "test_a_leader_being_removed_sends_entries_to_a_witness_after_another_voter_has_them"
        ),
    ),
    Fault(
        name="a node being removed becomes leader with only the vote of a witness",
        file="node/raft/elections.py",
        before="if not is_backed(raft):",
        after="if False:",
        breaks="The remaining voters ignore this leader, so no write is committed.",
        caught_by=(
            "node/raft/tests/membership/test_witnesses.py::"
            "test_a_node_being_removed_is_not_elected_with_only_the_vote_of_a_witness"
        ),
    ),
    Fault(
        name="a node that does not lead ignores the new address of a registering voter",
        file="node/membership/manager.py",
        before="self._note_joins(request.changes)",
        after="pass",
        breaks=(
            "Two voters elect no leader after one of them moved, because the other one dials the "
            "old address."
        ),
        caught_by=(
            "integration/simulator/tests/scenarios/test_moved_nodes.py::"
            "test_a_cluster_of_two_voters_elects_a_leader_after_one_voter_changed_its_addresses"
        ),
    ),
    Fault(
        name="a witness saves a backup",
        file="node/runtime/node.py",
        before="if self.is_witness:",
        after="if False:",
        breaks="`metastore backup --local` reports success, but the backup is empty.",
        caught_by=(
            "node/tests/loop/test_node.py::"
            "test_a_witness_refuses_watches_and_backups_because_it_has_no_data"
        ),
    ),
    Fault(
        name="a node that is cut off keeps its watches",
        file="node/runtime/node.py",
        before="self.staleness.on_tick()",
        after="pass",
        breaks="Mirrors keep old values, and a standby never becomes the leader.",
        caught_by=(
            "integration/clients/test_stale_watches.py::"
            "test_a_watch_leaves_nodes_that_are_cut_off_and_misses_nothing"
        ),
    ),
    Fault(
        name="recipes wait at a node that is cut off",
        file="node/services/staleness.py",
        before="self._watches.set_stale(BEHIND if hears_leader else NO_LEADER)",
        after="pass",
        breaks="A lock stays free and jobs stay queued, although a majority works.",
        caught_by=(
            "integration/simulator/tests/test_recipes.py::"
            "test_every_waiter_proceeds_while_a_node_is_cut_off_from_its_peers"
        ),
    ),
    Fault(
        name="heartbeats alone prove that a node is current",
        file="node/services/staleness.py",
        before="elif not (self._watches.table.count or self._is_stale):",
        after="elif True:",
        breaks="A watch stays on a node whose replies do not reach the leader.",
        caught_by=(
            "integration/clients/test_stale_watches.py::"
            "test_a_watch_leaves_a_node_that_gets_heartbeats_but_cannot_reply"
        ),
    ),
    Fault(
        name="a witness accepts watches",
        file="node/runtime/node.py",
        before='self.watches.refuse_all(self.fence.reason or (WITNESS if self.is_witness else ""))',
        after="self.watches.refuse_all(self.fence.reason)",
        breaks="A client waits for events that this node never has.",
        caught_by=(
            "node/tests/loop/test_node.py::"
            "test_a_witness_refuses_watches_and_backups_because_it_has_no_data"
        ),
    ),
    Fault(
        name="a new address for a member is accepted from any data directory",
        file="node/membership/address_book.py",
        before="if member is None or directory_id == 0 or member.directory_id != directory_id:",
        after="if member is None:",
        breaks="A node with another disk receives the messages for the member.",
        caught_by=(
            "node/membership/tests/test_address_book.py::"
            "test_a_reported_move_without_the_recorded_data_directory_is_ignored"
        ),
    ),
    Fault(
        name="a node with a large backlog may become leader",
        file="node/runtime/node.py",
        before="unfit += self.follower_reports.nodes_with_backlog()",
        after="pass",
        breaks="After the preferred node restarts, all clients wait until it has applied its log.",
        caught_by=(
            "node/tests/loop/test_loop_items.py::"
            "test_a_peer_that_reports_a_backlog_is_unfit_to_lead"
        ),
    ),
    Fault(
        name="a leader whose disk hangs waits for its own membership change",
        file="node/membership/manager.py",
        before="elif self._promotion.is_unfit(self._node_id):",
        after="elif False:",
        breaks="All writes hang although the other nodes could elect a healthy leader.",
        caught_by=(
            "node/membership/tests/test_promotion.py::"
            "test_an_unfit_leader_transfers_its_leadership_although_its_change_cannot_be_completed"
        ),
    ),
    Fault(
        name="a new leader checks the size of a write against an old state",
        file="node/requests/write_requests.py",
        before="elif self._unchecked or self._checked_weight >= 1.0 or self._is_new_leader:",
        after="elif False:",
        breaks="A write that reads a million keys enters the log and blocks every node.",
        caught_by=(
            "node/tests/serving/test_writes_that_read.py::"
            "test_a_new_leader_checks_writes_only_after_it_has_applied_all_older_entries"
        ),
    ),
    Fault(
        name="the leader proposes an operation of a later cluster version",
        file="node/requests/write_requests.py",
        before="if needed <= self._members.cluster_version:",
        after="if True:",
        breaks="Members of an earlier release stop at the entry (I3).",
        caught_by=(
            "node/tests/serving/test_new_operations.py::"
            "test_an_operation_of_a_later_cluster_version_does_not_reach_the_log"
        ),
    ),
    Fault(
        name="the cluster version ignores the operations in a transaction",
        file="transport/protocol/versions.py",
        before="if operation[0] == TXN:",
        after="if False:",
        breaks="Members of an earlier release stop at the entry (I3).",
        caught_by=(
            "node/tests/serving/test_new_operations.py::"
            "test_an_operation_of_a_later_cluster_version_does_not_reach_the_log"
        ),
    ),
    Fault(
        name="the latest release determines the cluster version",
        file="node/membership/member_record.py",
        before="return min(supported, default=FIRST_VERSION)",
        after="return max(supported, default=FIRST_VERSION)",
        breaks="One upgraded member is enough to stop all others (I3).",
        caught_by=(
            "node/membership/tests/test_cluster_version.py::"
            "test_the_member_with_the_earliest_release_determines_the_version"
        ),
    ),
    Fault(
        name="a node of an earlier release can join",
        file="node/membership/planning.py",
        before="_check_version(draft, new)",
        after="pass",
        breaks="Operations that clients already use are refused again (I3).",
        caught_by=(
            "node/membership/tests/test_cluster_version.py::"
            "test_a_new_node_of_an_earlier_release_is_refused"
        ),
    ),
    Fault(
        name="a registration replaces the peer URLs that a member was added with",
        file="node/membership/planning.py",
        before="peer_urls=peer_urls_for(node_id, peer, listed.peer_urls, peer_urls),",
        after="peer_urls=peer_urls,",
        breaks="kubeadm does not find a member, and deletes its data while it still votes.",
        caught_by=(
            "node/membership/tests/planning/test_planning.py::"
            "test_peer_urls_stay_as_they_were_given_until_the_member_moves"
        ),
    ),
)
