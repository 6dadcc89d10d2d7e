"""Faults in the identity of a founding, which decides whether two logs can be joined.

A founding is the first start of a new cluster. Its identity has two parts. The origin is computed
from the founders and their directories. The seal is the first data directory in the list.
"""

from sabotaging.faults import Fault

FOUNDINGS: tuple[Fault, ...] = (
    Fault(
        name="a cluster is bootstrapped without all listed members",
        file="node/membership/enrollment.py",
        before="if missing := [member for member in founders if not member.directory_id]:",
        after="if missing := []:",
        breaks="Two nodes that lose their disks begin a second cluster.",
        caught_by=(
            "integration/simulator/tests/scenarios/test_lost_disks.py::"
            "test_a_majority_of_the_listed_members_does_not_bootstrap"
        ),
    ),
    Fault(
        name="every listed member decides on the bootstrap",
        file="node/membership/enrollment.py",
        before="if own.node_id != self._listed[0].node_id:",
        after="if False:",
        breaks="Members see different directories, and bootstrap different clusters.",
        caught_by=(
            "node/membership/tests/planning/test_enrollment.py::"
            "test_no_other_member_decides_on_the_bootstrap"
        ),
    ),
    Fault(
        name="the origin of a bootstrap leaves out the directories",
        file="node/membership/member_record.py",
        before="listed = [(m.node_id, m.role, m.peer, m.directory_id) for m in members]",
        after="listed = [(m.node_id, m.role, m.peer) for m in members]",
        breaks="A node that has lost its disk takes itself for a founder, and votes at once.",
        caught_by=(
            "node/membership/tests/planning/test_enrollment.py::"
            "test_only_a_directory_of_the_bootstrap_writes_the_beginning_of_the_log"
        ),
    ),
    Fault(
        name="an empty node takes the place of a node that answers",
        file="node/membership/planning.py",
        before="if node_id not in draft.gone:",
        after="if False:",
        breaks="A node with a wrong setting drives a healthy member out of the cluster.",
        caught_by=(
            "node/membership/tests/planning/test_enrollment.py::"
            "test_an_empty_node_never_takes_the_place_of_a_node_that_answers"
        ),
    ),
    Fault(
        name="a node without a log votes",
        file="node/runtime/message_filter.py",
        before="if not raft.log.last_index:",
        after="if False:",
        breaks="Empty nodes elect a candidate that lacks acknowledged writes.",
        caught_by=("node/tests/loop/test_lost_tail.py::test_a_node_without_a_log_does_not_vote"),
    ),
    Fault(
        name="a node without a log serves reads",
        file="node/membership/address_book.py",
        before="self.has_data = bool(membership.index) and not self.is_witness",
        after="self.has_data = not self.is_witness",
        breaks="After the loss of a disk, local reads find no keys.",
        caught_by=(
            "node/tests/loop/test_lost_tail.py::test_a_node_without_a_log_serves_no_local_reads"
        ),
    ),
    Fault(
        name="two copies of a data directory have the same incarnation",
        file="node/storage/identity.py",
        before=(
            "step = INCARNATION_STEP + secrets.randbelow(INCARNATION_RANDOM) "
            "if stored.incarnation else 1"
        ),
        after="step = 1",
        breaks="The other nodes accept both copies, so one node can vote twice in one term.",
        caught_by=(
            "node/tests/storage/test_identity.py::"
            "test_two_copies_of_a_directory_get_different_incarnations"
        ),
    ),
    Fault(
        name="an empty cluster of its own serves the clients of the real one",
        file="node/membership/leader_search.py",
        before="if self._peers.foreign_message is not None:",
        after="if False:",
        breaks="Writes to a member that lost its disk and was started without --join are lost.",
        caught_by=(
            "integration/simulator/tests/scenarios/test_foundings.py::"
            "test_an_empty_single_node_cluster_stops_if_members_of_the_real_cluster_reach_it"
        ),
    ),
    Fault(
        name="a peer with a log of another founding is accepted",
        file="transport/peers/peer_handshake.py",
        before="if self._founding is not None and not self._founding.fits(header.founding):",
        after="if False:",
        breaks="Two different logs with the same indexes and terms are treated as the same log.",
        caught_by=(
            "transport/tests/peers/test_peer_handshake.py::"
            "test_only_a_node_with_a_log_of_the_same_founding_is_accepted"
        ),
    ),
    Fault(
        name="the comparison of two foundings ignores their seals",
        file="transport/peers/peer_handshake.py",
        before="return self.origin == other.origin and (self.seal == other.seal or 0 in seals)",
        after="return self.origin == other.origin",
        breaks="After all disks were emptied one by one, the old log and the new one are mixed.",
        caught_by=(
            "transport/tests/peers/test_peer_handshake.py::"
            "test_only_a_node_with_a_log_of_the_same_founding_is_accepted"
        ),
    ),
    Fault(
        name="a change of the founding is not sent over open connections",
        file="transport/peers/peer_transport.py",
        before="link.set_header(encode_header(self._header._replace(to=peer)))",
        after="pass",
        breaks="Nodes of two different foundings accept each other until one of them restarts.",
        caught_by=(
            "transport/tests/peers/test_peer_transport_foundings.py::"
            "test_a_peer_whose_founding_has_diverged_is_refused_on_the_open_connection"
        ),
    ),
    Fault(
        name="a node with a log of another founding can register",
        file="node/membership/planning.py",
        before="if not is_removed and not fits:",
        after="if False:",
        breaks=(
            "The member list contains the data directory of a node that all other members refuse."
        ),
        caught_by=(
            "node/membership/tests/test_foundings.py::"
            "test_a_log_of_another_founding_is_refused_with_the_command_that_repairs_it"
        ),
    ),
    Fault(
        name="a node with a log stops because another cluster has its join address",
        file="node/membership/registration.py",
        before="if not self._was_member:",
        after="if True:",
        breaks="The node with the only copy of the data does not start any more.",
        caught_by=(
            "node/membership/tests/registration/test_registration_answers.py::"
            "test_a_node_with_a_log_keeps_trying_if_all_other_nodes_belong_to_another_cluster"
        ),
    ),
    Fault(
        name="the first registration does not seal the founding",
        file="node/membership/member_record.py",
        before="return founding._replace(seal=next(directories, 0))",
        after="return founding",
        breaks="Two foundings with the same list of founders cannot be distinguished.",
        caught_by=(
            "node/membership/tests/test_foundings.py::"
            "test_the_first_registration_seals_the_founding_and_later_ones_do_not_change_it"
        ),
    ),
    Fault(
        name="a restarted node ignores a seal in log entries that are not applied yet",
        file="node/storage/recovery.py",
        before="if entry.type is not EntryType.NORMAL and entry.index in unapplied:",
        after="if False:",
        breaks=(
            "Until these entries are applied, every cluster with the same founders accepts the "
            "node."
        ),
        caught_by=(
            "node/tests/storage/test_recovery.py::"
            "test_a_founding_seal_that_is_committed_but_not_applied_is_found_at_the_start"
        ),
    ),
    Fault(
        name="a sole voter leads before it has contacted the members in its settings",
        file="node/runtime/voting_rules.py",
        before="return self._must_ask_members and self.is_alone",
        after="return False",
        breaks=(
            "If the node was started alone by mistake, the writes that it acknowledges are lost."
        ),
        caught_by=(
            "node/tests/loop/test_lone_voter.py::"
            "test_a_sole_voter_contacts_the_other_members_in_its_settings_before_it_leads"
        ),
    ),
    Fault(
        name="a sole voter continues although another cluster of its name has a leader",
        file="node/runtime/voting_rules.py",
        before="if refusal is not None and self.is_alone:",
        after="if False:",
        breaks="Clients find two clusters with the same name.",
        caught_by=(
            "node/tests/loop/test_lone_voter.py::"
            "test_a_sole_voter_stops_if_another_cluster_with_the_same_name_has_a_leader"
        ),
    ),
    Fault(
        name="a sole voter with data ignores the leader of the members in its settings",
        file="node/membership/leader_search.py",
        before="is_mistake = is_empty or self._address_book.has_unknown_hints",
        after="is_mistake = is_empty",
        breaks="If the other members start later, clients find two clusters with the same name.",
        caught_by=(
            "integration/simulator/tests/scenarios/test_foundings.py::"
            "test_a_node_that_bootstrapped_its_own_cluster_stops_when_the_other_members_start"
        ),
    ),
    Fault(
        name="a node logs the advice that is meant for a node of another founding",
        file="node/membership/manager.py",
        before='"another founding of this cluster exists", asker=asker, advice=_TWO_FOUNDINGS',
        after='"another founding of this cluster exists", asker=asker, advice=refused.message',
        breaks="By following this advice, an operator deletes the data of the majority.",
        caught_by=(
            "node/membership/tests/test_manager.py::"
            "test_a_join_from_another_founding_is_logged_once_without_the_advice_for_the_sender"
        ),
    ),
    Fault(
        name="members restored from different backups get the same founding",
        file="node/offline/restore.py",
        before='source = b"%d/%s" % (revision, digest_of(backup, lambda: False)[1])',
        after='source = b""',
        breaks="Nodes with different data form one cluster.",
        caught_by=(
            "node/tests/offline/test_offline_restore_members.py::"
            "test_only_members_restored_from_the_same_file_belong_together"
        ),
    ),
    Fault(
        name="the recovery of a node does not create a new founding",
        file="node/offline/recovery_plan.py",
        before="founding = Founding(1 + secrets.randbelow((1 << 64) - 1), identity.directory_id)",
        after="founding = records[1].founding",
        breaks=(
            "Two nodes that are recovered separately form two clusters, which cannot be "
            "distinguished."
        ),
        caught_by=(
            "node/tests/offline/test_offline_recover.py::"
            "test_two_recoveries_of_the_same_data_create_two_different_clusters"
        ),
    ),
)
