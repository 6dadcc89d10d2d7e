"""Faults in the limits on large replies (scenario I1, etcd#12342) and in the revision of pages."""

from sabotaging.faults import Fault

ANSWERS: tuple[Fault, ...] = (
    Fault(
        name="each page of a scan is read at the newest revision",
        file="client/calls/paging.py",
        before="revision = revision or page.revision",
        after="pass",
        breaks=(
            "A scan mixes several states of the store, so an item that moves to another key can be "
            "missing (I1)."
        ),
        caught_by=(
            "client/tests/calls/test_reading.py::"
            "test_all_pages_of_a_scan_read_one_revision_and_request_no_count"
        ),
    ),
    Fault(
        name="large reads are served although too many bytes of replies are unsent",
        file="node/requests/store_reader.py",
        before="is_full = self._unsent_bytes() >= UNSENT_BYTES_MAX",
        after="is_full = False",
        breaks=(
            "Clients that request large ranges and do not read the replies fill the node's memory "
            "(I1)."
        ),
        caught_by=(
            "node/tests/serving/test_store_reader.py::"
            "test_large_reads_are_refused_while_too_many_bytes_are_unsent"
        ),
    ),
    Fault(
        name="a client that does not read its replies gets further large replies",
        file="transport/client_socket.py",
        before="elif self._unsent.is_slow(identity):",
        after="elif False:",
        breaks="A few clients that request pages and do not read them fill the node's memory (I1).",
        caught_by=(
            "transport/tests/sockets/test_unsent_replies.py::"
            "test_a_client_that_reads_no_replies_gets_no_more_while_other_clients_do"
        ),
    ),
    Fault(
        name="all waiting reads are served in one turn of the node's loop",
        file="node/requests/read_requests.py",
        inside="ReadRequests.serve",
        before="if self.reader.is_turn_over:",
        after="if False:",
        breaks=(
            "During many long reads, the leader sends no heartbeats, and another node is elected "
            "(I1)."
        ),
        caught_by="node/tests/serving/test_store_reader.py::"
        "test_reads_that_take_long_wait_for_later_turns",
    ),
    Fault(
        name="a read-only transaction may compare any number of keys",
        file="engines/transactions.py",
        before="if keys.room is None:",
        after="if True:",
        breaks=(
            "During a long comparison, the leader sends no heartbeats, and another node is elected "
            "(I1)."
        ),
        caught_by=(
            "engines/tests/reading/test_response_budget.py::"
            "test_keys_compared_by_a_transaction_count_towards_the_budget"
        ),
    ),
    Fault(
        name="the size of a reply is not limited while its keys are read",
        file="engines/reading/ranges.py",
        inside="select_within",
        before="room.take(part)",
        after="pass",
        breaks=(
            "For a huge range, the node builds a reply of any size and serves no other requests "
            "meanwhile (I1)."
        ),
        caught_by=(
            "engines/tests/reading/test_response_budget.py::"
            "test_a_reply_over_the_budget_of_bytes_or_keys_is_refused"
        ),
    ),
)
