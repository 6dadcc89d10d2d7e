"""Faults in the comparison of replicas and the fence of a wrong replica (scenario I5), and in the
handling of data or log entries that a node cannot read (I3).
"""

from sabotaging.faults import Fault

CHECKING: tuple[Fault, ...] = (
    Fault(
        name="half of the voters count as a majority",
        file="node/consistency/comparison.py",
        before="if answer.is_readable and count * 2 > len(self._voters):",
        after="if answer.is_readable and count * 2 >= len(self._voters):",
        breaks=(
            "If the only two replicas differ, one of them counts as correct, and the other one is "
            "fenced (I5)."
        ),
        caught_by=(
            "node/consistency/tests/test_comparison.py::"
            "test_a_replica_that_differs_from_a_majority_of_the_voters_is_wrong"
        ),
    ),
    Fault(
        name="a replica that differs from the majority is not reported",
        file="node/consistency/comparison.py",
        before=(
            "return [node for node in sorted(self._answers) "
            "if self.verdict(node) is Verdict.DIFFERS]"
        ),
        after="return []",
        breaks="A damaged replica continues to serve clients (I5).",
        caught_by=(
            "node/tests/consistency/test_checking.py::"
            "test_a_replica_that_differs_from_the_majority_is_fenced"
        ),
    ),
    Fault(
        name="digests of different formats are compared",
        file="node/consistency/comparison.py",
        before="if answer.format != right.format:",
        after="if False:",
        breaks="During an upgrade of one node after another, correct replicas are fenced (I5).",
        caught_by=(
            "node/consistency/tests/test_comparison.py::"
            "test_digests_of_another_format_are_not_compared"
        ),
    ),
    Fault(
        name="the digest of a replica includes the size of its data",
        file="engines/snapshots/digests.py",
        before="yield pack(scalars._replace(size_bytes=0))",
        after="yield pack(scalars)",
        breaks=(
            "Correct replicas have different digests, because each replica compacts at its own "
            "pace (I5)."
        ),
        caught_by=(
            "engines/tests/snapshots/test_digests.py::"
            "test_the_same_log_gives_the_same_digest_at_every_index"
        ),
    ),
    Fault(
        name="the fence of a replica remains after its data directory was replaced",
        file="node/consistency/checker.py",
        before="if member is None or member.directory_id not in (0, directory_id):",
        after="if member is None:",
        breaks="The fence of a replica that no longer exists is never removed (I5).",
        caught_by=(
            "node/tests/consistency/test_checking.py::"
            "test_the_fence_of_a_replica_is_removed_after_its_data_directory_was_replaced"
        ),
    ),
    Fault(
        name="a fenced replica starts elections",
        file="node/consistency/fence.py",
        before="self._core.stand_back(is_fenced)",
        after="pass",
        breaks="The only replica with wrong data can become the leader (I5).",
        caught_by=(
            "node/tests/consistency/test_checking_clients.py::"
            "test_a_replica_starts_no_elections_while_it_is_fenced"
        ),
    ),
    Fault(
        name="damage that is found while a snapshot is sent does not stop the node",
        file="node/storage/snapshots.py",
        before="except StorageDamaged as error:",
        after="except ZeroDivisionError as error:",
        breaks=(
            "A leader with a damaged block tries to send its snapshot again and again, and a new "
            "member never gets it."
        ),
        caught_by=(
            "node/tests/storage/test_snapshots.py::"
            "test_damage_that_is_found_while_a_snapshot_is_sent_stops_the_node"
        ),
    ),
    Fault(
        name="damage that is found while a snapshot is saved does not stop the node",
        file="node/runtime/loop.py",
        before="if isinstance(saved.error, StorageDamaged):",
        after="if False:",
        breaks="The node continues with data that it cannot read, and its log grows without limit.",
        caught_by=(
            "node/tests/loop/test_loop_items.py::"
            "test_a_store_that_cannot_be_read_stops_the_node_with_the_same_error"
        ),
    ),
    Fault(
        name="an entry that cannot be decoded is skipped",
        file="engines/state.py",
        before="raise EntryUnreadable(entry, error) from None",
        after="return []",
        breaks=(
            "Replicas of a later release apply the entry, so the replicas differ from then on (I3)."
        ),
        caught_by=(
            "engines/tests/state/test_state.py::"
            "test_an_entry_with_an_operation_of_a_later_release_raises_entry_unreadable"
        ),
    ),
    Fault(
        name="the leader proposes a write without decoding it",
        file="node/requests/request_handler.py",
        before="operations = self._decoded_or_none(request) if leads else ()",
        after="operations = ()",
        breaks=(
            "One malformed request of a client stops every node, and stops it again after each "
            "restart (I3)."
        ),
        caught_by=(
            "node/tests/serving/test_request_handler.py::"
            "test_a_write_that_the_leader_cannot_decode_is_refused_and_not_proposed"
        ),
    ),
    Fault(
        name="unknown flags of a put are accepted",
        file="transport/protocol/validation.py",
        before="and 0 <= flags < _FLAGS_END",
        breaks="Only replicas of a later release apply the flag, so the replicas differ (I3).",
        caught_by=(
            "engines/tests/state/test_state.py::"
            "test_an_entry_with_an_operation_of_a_later_release_raises_entry_unreadable[flag]"
        ),
    ),
    Fault(
        name="a store that fails while it prepares a snapshot does not stop the node",
        file="node/storage/snapshots.py",
        before="except StorageFailed as error:",
        after="except ZeroDivisionError as error:",
        breaks=(
            "If the disk was full for a moment, the node receives one snapshot after another and "
            "installs none."
        ),
        caught_by=(
            "node/tests/storage/test_snapshots_received.py::"
            "test_a_store_that_fails_while_it_prepares_a_snapshot_stops_the_node"
        ),
    ),
)
