"""Faults in encryption and connections: replies to the wrong client, and peers that stay lost.

References such as (D6) name scenarios in integration/README.md.
"""

from sabotaging.faults import Fault

KEYS: tuple[Fault, ...] = (
    Fault(
        name="the ids of client connections are predictable",
        file="transport/sockets.py",
        before="_seed_connection_ids()",
        breaks=(
            "A client that uses the id of a former client receives the watch events of that client."
        ),
        caught_by=(
            "transport/tests/sockets/test_connection_ids.py::"
            "test_connection_ids_are_not_predictable"
        ),
    ),
    Fault(
        name="a client with a key can choose its connection id",
        file="transport/client_socket.py",
        before=(
            "has_chosen_id = len(identity) != _ASSIGNED_ID_BYTES if is_reserved else self._has_keys"
        ),
        after="has_chosen_id = False",
        breaks=(
            "Another client can use the same id later and receive the replies to the first client."
        ),
        caught_by=(
            "transport/tests/sockets/test_connection_ids.py::"
            "test_with_keys_a_client_that_sets_its_own_routing_id_is_refused_with_the_reason"
        ),
    ),
    Fault(
        name="a peer with only one address is never dialled again",
        file="transport/peers/peer_connection.py",
        before="if self.is_connected and not is_useless and not may_move:",
        after="if len(self._endpoints) == 1 or (self.is_connected and not is_useless):",
        breaks=(
            "After another program has replied at this address, the node never reaches the peer "
            "again."
        ),
        caught_by=(
            "transport/tests/peers/test_strangers_at_a_place.py::"
            "test_a_peer_is_reached_after_another_program_answered_at_its_only_address"
        ),
    ),
    Fault(
        name="an unfinished handshake with another program has no time limit",
        file="transport/peers/peer_connection.py",
        before="patience_s = HANDSHAKE_PATIENCE_S if self._is_in_handshake else DIAL_PATIENCE_S",
        after='patience_s = float("inf") if self._is_in_handshake else DIAL_PATIENCE_S',
        breaks=(
            "If a web server uses one address of a peer, the next address of the peer is never "
            "tried."
        ),
        caught_by=(
            "transport/tests/peers/test_strangers_at_a_place.py::"
            "test_a_program_that_never_disconnects_does_not_block_the_next_address_of_a_peer"
        ),
    ),
    Fault(
        name="secret: a token can use the sockets between nodes",
        file="node/access/node_keys.py",
        before='return NOT_A_NODE if domain in _NODES_ONLY and not self.is_node(key) else ""',
        after='return ""',
        breaks="Every program can vote, and can replace the data with a snapshot.",
        caught_by="integration/security/test_hostile_keys.py::"
        "test_strangers_are_refused_and_counted_on_every_socket",
    ),
    Fault(
        name="secret: a file that others can read is accepted",
        file="transport/encryption/secret.py",
        before="forbidden = 0o077",
        after="forbidden = 0",
        breaks="Every user of the machine is an administrator, and nothing reports it.",
        caught_by="transport/tests/encryption/test_secret.py::"
        "test_a_file_that_others_can_use_is_refused_with_the_remedy",
    ),
    Fault(
        name="secret: a node finishes a rotation only by its own file",
        file="node/access/node_keys.py",
        before="self._use(self.secrets[1:])",
        after="pass",
        breaks="Nodes with different files cannot talk, and the cluster can lose its majority.",
        caught_by="integration/security/test_rotation.py::"
        "test_a_rotation_needs_no_order_and_no_spare_node_and_ends_the_old_secret",
    ),
    Fault(
        name="secret: the snapshot socket keeps the old secret",
        file="node/runtime/sockets.py",
        before="for listening in (self.clients, self.status_server, self.receiver):",
        after="for listening in (self.clients, self.status_server):",
        breaks="After a rotation, the old secret can still send a snapshot.",
        caught_by="integration/security/test_rotation.py::"
        "test_a_rotation_needs_no_order_and_no_spare_node_and_ends_the_old_secret",
    ),
    Fault(
        name="secret: queued requests of the old secret are answered",
        file="transport/client_socket.py",
        before="if user != self.ignored_key:",
        after="if True:",
        breaks="At the end of a rotation, a call of the administrator or of a gateway is denied.",
        caught_by="transport/tests/sockets/test_client_socket.py::"
        "test_requests_that_were_queued_under_a_replaced_secret_are_dropped",
    ),
    Fault(
        name="secret: an outdated file brings back the old secret",
        file="node/access/node_keys.py",
        before="self._use(secrets[1:] if secrets[1:] == self.secrets else secrets)",
        after="self._use(secrets)",
        breaks="The old secret works again after the rotation was finished.",
        caught_by="node/tests/starting/test_node_keys.py::"
        "test_an_outdated_file_does_not_bring_back_the_old_secret",
    ),
    Fault(
        name="secret: a snapshot transfer outlives its secret",
        file="transport/snapshots/snapshot_sender.py",
        before="return transfer.run(lambda: self._stopping.is_set() or curve != self._curve)",
        after="return transfer.run(self._stopping.is_set)",
        breaks="A machine with the old secret receives data after the rotation.",
        caught_by="transport/tests/peers/test_peer_transport_keys.py::"
        "test_a_snapshot_stops_when_the_secret_changes_and_is_sent_with_the_new_one",
    ),
    Fault(
        name="the status socket does not check whether a key was revoked",
        file="transport/status_socket.py",
        before="if self._is_known(key):",
        after="if True:",
        breaks="With a stolen key, the status can be read until the connection closes.",
        caught_by=(
            "transport/tests/sockets/test_status.py::"
            "test_a_revoked_key_gets_permission_denied_on_its_open_connection"
        ),
    ),
    Fault(
        name="a repeated snapshot offer makes the receiver read its partial file again",
        file="transport/snapshots/snapshot_receiver.py",
        before="if active is not None and active.file.is_of(offer.size, offer.digest):",
        after="if False:",
        breaks=(
            "For a large file, this takes longer than the sender waits, so the transfer never ends "
            "(D6)."
        ),
        caught_by=(
            "transport/tests/snapshots/test_snapshot_receiver.py::"
            "test_the_receiver_does_not_read_the_partial_file_again_for_a_new_offer"
        ),
    ),
    Fault(
        name="the node does not give the status socket the list of valid keys",
        file="node/runtime/sockets.py",
        before="anybody if security is None else security.is_known,",
        after="anybody,",
        breaks="Everybody who knows the public key of the cluster can read the status (H8).",
        caught_by=(
            "integration/security/test_hostile_keys.py::"
            "test_the_public_key_of_the_cluster_gives_neither_the_members_nor_the_status"
        ),
    ),
)
