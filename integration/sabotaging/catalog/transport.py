"""Faults in the transport: accepted senders, dropped messages, transfers and frames.

References such as (H1) name scenarios in integration/README.md.
"""

from sabotaging.faults import Fault

MUTE = "transport/tests/peers/test_mute_connections.py::"

TRANSPORT: tuple[Fault, ...] = (
    Fault(
        name="a thread that ends closes the socket that receives the stop",
        file="transport/socket_thread.py",
        before="close_router(socket)",
        after="self._stop_receiver.close(0)",
        breaks="A node whose status thread fails hangs instead of ending with the error.",
        caught_by=(
            "transport/tests/sockets/test_socket_thread.py::"
            "test_a_thread_can_be_closed_while_it_reports_its_error"
        ),
    ),
    Fault(
        name="only the first address of a host name is tried",
        file="transport/host_names.py",
        before="self._unreached[host] = address",
        after="pass",
        breaks=(
            "A node that listens only on IPv4 is never reached if its host name also has an IPv6 "
            "address."
        ),
        caught_by=(
            "transport/tests/sockets/test_host_names.py::"
            "test_after_an_address_that_did_not_answer_the_next_one_is_tried"
        ),
    ),
    Fault(
        name="libzmq resolves the host names",
        file="transport/dialing.py",
        before="if self._address.is_name:",
        after="if False:",
        breaks="While a DNS server does not reply, all connections of a node are blocked.",
        caught_by=(
            "transport/tests/sockets/test_host_names.py::"
            "test_nodes_exchange_messages_while_a_dns_server_does_not_answer"
        ),
    ),
    Fault(
        name="a link to the wrong node never resolves its host name again",
        file="transport/peers/peer_connection.py",
        before="may_move = is_misplaced and self._dialing.has_host_name",
        after="may_move = False",
        breaks=(
            "If another node gets the old IP address of a peer, the peer is never reached again."
        ),
        caught_by=(
            "transport/tests/sockets/test_host_names.py::"
            "test_a_peer_is_reached_though_its_name_led_to_another_node_before"
        ),
    ),
    Fault(
        name="connections can take the descriptors that storage needs",
        file="transport/encryption/connection_guard.py",
        before="return limit != resource.RLIM_INFINITY and descriptor >= first_reserved",
        after="return False",
        breaks="Idle connections stop a node at its next snapshot.",
        caught_by=(
            "transport/tests/encryption/test_connection_guard.py::"
            "test_only_the_guaranteed_connections_get_reserved_descriptors"
        ),
    ),
    Fault(
        name="a link that could not be opened is not tried again",
        file="transport/peers/peer_transport.py",
        before="self._must_update_links = True",
        after="pass",
        breaks="A member that was added while no file descriptors were free is never reached.",
        caught_by=(
            "transport/tests/sockets/test_without_descriptors.py::"
            "test_a_peer_address_set_during_a_lack_of_file_descriptors_is_connected_later"
        ),
    ),
    Fault(
        name="a socket on all interfaces accepts only IPv4",
        file="transport/sockets.py",
        before='socket.setsockopt(zmq.IPV6, int(address.is_ipv6 or address.host == "*"))',
        after="socket.setsockopt(zmq.IPV6, int(address.is_ipv6))",
        breaks="A node that listens on all interfaces cannot be reached over IPv6.",
        caught_by=(
            "transport/tests/sockets/test_host_names.py::"
            "test_a_socket_on_all_interfaces_accepts_ipv4_and_ipv6"
        ),
    ),
    Fault(
        name="messages from an older process of a restarted node are accepted",
        file="transport/peers/peer_handshake.py",
        before="if newest is not None and header.incarnation < newest[0].incarnation:",
        after="if False:",
        breaks="Votes and acknowledgements from before the restart count for the new process (H3).",
        caught_by=(
            "transport/tests/peers/test_peer_handshake.py::"
            "test_an_old_incarnation_is_refused_after_a_message_of_a_newer_one"
        ),
    ),
    Fault(
        name="messages from a member with a new data directory are accepted",
        file="transport/peers/peer_handshake.py",
        before="if directory_id not in (0, header.directory_id):",
        after="if False:",
        breaks="A node that lost its data can vote a second time in one term (E3).",
        caught_by=(
            "transport/tests/peers/test_peer_handshake.py::"
            "test_a_new_directory_in_the_record_replaces_the_old_one_and_resets_the_incarnation"
        ),
    ),
    Fault(
        name="messages from nodes of another cluster are accepted",
        file="transport/peers/peer_handshake.py",
        before="if header.cluster_id != self._cluster_id:",
        after="if False:",
        breaks="Nodes of two clusters elect a common leader (H6).",
        caught_by=(
            "transport/tests/peers/test_peer_handshake.py::"
            "test_an_invalid_or_unknown_sender_is_refused_with_the_reason"
        ),
    ),
    Fault(
        name="a message that is addressed to another node is accepted",
        file="transport/peers/peer_handshake.py",
        before="if header.to not in (0, self._node_id):",
        after="if False:",
        breaks=(
            "After two nodes have swapped their addresses, each receives the votes for the other "
            "one (E8)."
        ),
        caught_by=(
            "transport/tests/peers/test_peer_handshake.py::"
            "test_an_invalid_or_unknown_sender_is_refused_with_the_reason"
        ),
    ),
    Fault(
        name="a removed node is refused as unknown instead of removed",
        file="transport/peers/peer_handshake.py",
        before="if header.node_id in self._removed:",
        after="if False:",
        breaks="The removed node waits without end instead of stopping (E5).",
        caught_by=(
            "transport/tests/peers/test_peer_handshake.py::"
            "test_a_member_that_is_removed_is_no_longer_accepted"
        ),
    ),
    Fault(
        name="a dropped message is not counted",
        file="transport/peers/peer_transport.py",
        before="self._dropped.count(node_id, reason)",
        after="pass",
        breaks="The counters do not show that messages were lost (H1).",
        caught_by=(
            "transport/tests/peers/test_peer_transport.py::"
            "test_nothing_queues_for_a_peer_that_was_never_there"
        ),
    ),
    Fault(
        name="a dropped message counts as sent",
        file="transport/peers/peer_connection.py",
        before="return QUEUE_FULL if self.is_connected else NOT_CONNECTED",
        after='return ""',
        breaks="The leader continues as if the peer had received the message (H1).",
        caught_by=(
            "transport/tests/peers/test_peer_transport.py::"
            "test_nothing_queues_for_a_peer_that_was_never_there"
        ),
    ),
    Fault(
        name="messages are queued for a peer that is not connected",
        file="transport/sockets.py",
        before="socket.setsockopt(zmq.IMMEDIATE, 1)",
        after="pass",
        breaks="When the peer returns, it receives many outdated messages (H2).",
        caught_by=(
            "transport/tests/peers/test_peer_transport.py::"
            "test_nothing_queues_for_a_peer_that_was_never_there"
        ),
    ),
    Fault(
        name="the checksum of a snapshot chunk is not checked",
        file="transport/snapshots/snapshot_receiver.py",
        before="if zlib.crc32(chunk.data) != chunk.crc32 or not file.fits(chunk.data):",
        after="if not file.fits(chunk.data):",
        breaks=(
            "Damage is detected only at the end of the file, and the whole file is sent again (D6)."
        ),
        caught_by=(
            "transport/tests/snapshots/test_snapshot_receiver.py::"
            "test_a_damaged_chunk_is_requested_again"
        ),
    ),
    Fault(
        name="a snapshot chunk of another transfer is accepted",
        file="transport/snapshots/snapshot_receiver.py",
        before="if active is None or active.offer.transfer_id != chunk.transfer_id:",
        after="if active is None:",
        breaks="A late chunk of one file is written into another file (D6).",
        caught_by=(
            "transport/tests/snapshots/test_snapshot_receiver.py::"
            "test_a_late_chunk_of_another_transfer_is_ignored"
        ),
    ),
    Fault(
        name="the length field of a request is not checked",
        file="transport/protocol/envelope.py",
        before="and size == len(data) - _REQUEST.size",
        breaks="A frame with a wrong length field is accepted as a request (H8).",
        caught_by=(
            "transport/tests/protocol/test_envelope.py::"
            "test_a_request_with_a_wrong_length_field_is_malformed"
        ),
    ),
    Fault(
        name="a request with an unknown read level is accepted",
        file="transport/protocol/envelope.py",
        before="if not 0 <= fields[3] <= ReadLevel.LOCAL:",
        after="if False:",
        breaks="The consistency of the read is undefined (H8).",
        caught_by=(
            "transport/tests/protocol/test_envelope.py::"
            "test_an_invalid_frame_from_a_client_is_malformed"
        ),
    ),
    Fault(
        name="a connection is kept although the peer ignores its messages",
        file="transport/peers/peer_connection.py",
        before="return now - self._question_sent_at < ANSWER_PATIENCE_S",
        after="return True",
        breaks="A running node receives no messages from the leader (H3).",
        caught_by=MUTE + "test_a_connection_whose_messages_the_peer_ignores_is_replaced",
    ),
    Fault(
        name="a node does not reply to the connection checks of its peers",
        file="transport/peers/peer_transport.py",
        before="if parts[2] == QUESTION:",
        after="if False:",
        breaks="Nodes close and reopen all connections between them again and again.",
        caught_by=MUTE + "test_a_peer_that_answers_keeps_its_connection",
    ),
    Fault(
        name="all sockets to one peer use the same connection id",
        file="transport/peers/peer_connection.py",
        before='routing_id=self._header + next(_dial_numbers).to_bytes(8, "big"),',
        after="routing_id=self._header,",
        breaks=(
            "A closing connection can replace the current one, so the peer receives no messages "
            "(H3)."
        ),
        caught_by=MUTE
        + "test_a_late_connection_of_a_closed_socket_does_not_replace_the_current_one",
    ),
    Fault(
        name="a new connection looks for refusals only twice per second",
        file="transport/peers/peer_connection.py",
        before="is_settled = now - self._dialed_at >= SETTLED_S and self._has_answered",
        after="is_settled = self._has_answered",
        breaks="A node that has lost its data can win an election before it learns of the loss.",
        caught_by="transport/tests/peers/test_mute_connections.py::"
        "test_a_new_connection_looks_for_a_refusal_at_every_tick",
    ),
    Fault(
        name="the poller does not ask a socket after a send",
        file="transport/poller.py",
        before="self.was_used = True",
        after="pass",
        inside="PolledSocket.send",
        breaks="A client misses a reply until the next message arrives.",
        caught_by="transport/tests/sockets/test_poller.py::"
        "test_a_send_that_consumes_the_signal_of_a_message_does_not_hide_it",
    ),
    Fault(
        name="the poller does not ask the socket for clients after a reply",
        file="transport/client_socket.py",
        before="self.pollable.was_used = True",
        after="pass",
        breaks="A node misses a request until the next one arrives.",
        caught_by="transport/tests/sockets/test_poller.py::"
        "test_a_reply_that_consumes_the_signal_of_a_request_does_not_hide_it",
    ),
    Fault(
        name="the poller forgets messages beyond the budget of a turn",
        file="transport/poller.py",
        before="self.was_used = True",
        after="pass",
        inside="PolledSocket.receive_all",
        breaks="After a burst, a node stops reading the socket.",
        caught_by="transport/tests/sockets/test_poller.py::"
        "test_messages_that_a_receiver_has_left_end_the_next_wait",
    ),
    Fault(
        name="the poller misses that a full socket has room again",
        file="transport/poller.py",
        before="self.was_used = result or self.awaits_room",
        after="self.was_used = result",
        breaks="A client with a full queue sends late.",
        caught_by="transport/tests/sockets/test_poller.py::"
        "test_a_wait_ends_when_a_full_socket_has_room_again",
    ),
    Fault(
        name="a socket still reports its events to a closed monitor",
        file="transport/sockets.py",
        before="if socket is not None and not socket.closed:",
        after="if False:",
        breaks="libzmq's I/O thread blocks, and no connection of the context works any more.",
        caught_by="transport/tests/sockets/test_sockets.py::"
        "test_a_socket_works_after_its_monitor_was_closed",
    ),
    Fault(
        name="the garbage collector can close a monitored socket",
        file="transport/sockets.py",
        before="_monitored[monitor] = socket",
        after="pass",
        breaks="A dropped client can block all other clients of the process.",
        caught_by="client/tests/connections/test_dropping.py::"
        "test_the_garbage_collector_leaves_the_sockets_of_a_dropped_client_to_the_client",
    ),
)
