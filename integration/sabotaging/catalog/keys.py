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
        before="has_chosen_id = self._has_keys and not identity.startswith(_ASSIGNED_IDS)",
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
        name="the search for a peer's key can end before all keys were tried",
        file="transport/peers/peer_keys.py",
        before="yield from order",
        breaks="In a large cluster with a key for each node, some nodes never receive a snapshot.",
        caught_by=(
            "transport/tests/encryption/test_key_search.py::"
            "test_every_key_is_tried_once_even_after_the_time_limit"
        ),
    ),
    Fault(
        name="the sender of a snapshot does not store the key that worked",
        file="transport/snapshots/snapshot_sender.py",
        before="self._last_keys[peer_id] = key",
        after="pass",
        breaks=(
            "Each snapshot starts with a new search for the key, which takes two seconds per wrong "
            "key."
        ),
        caught_by=(
            "transport/tests/encryption/test_key_search.py::"
            "test_the_next_snapshot_begins_with_the_key_that_the_receiver_had_last"
        ),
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
        name="the gateway ignores the keys of the other nodes",
        file="api/node_client.py",
        before='self._security.learn(answer.get("node_keys", ()))',
        after="pass",
        breaks="With a key for each node, the gateway of a follower cannot reach the leader.",
        caught_by=(
            "api/tests/test_node_client.py::"
            "test_the_leader_is_reached_with_the_key_that_the_own_node_reports"
        ),
    ),
    Fault(
        name="a round of key attempts has no end if the last working key was removed",
        file="client/connections/client_keys.py",
        before="return following != (self._working_key if self._working_key in keys else keys[0])",
        after="return following != self._working_key",
        breaks="The client tries the remaining keys again and again without a pause.",
        caught_by=(
            "client/tests/connections/test_keys.py::test_a_removed_server_key_is_not_tried_again"
        ),
    ),
    Fault(
        name="the node does not give the status socket the list of valid keys",
        file="node/runtime/sockets.py",
        before="anybody if security is None else security.is_known,",
        after="anybody,",
        breaks=(
            "A client removed from the access file can read the status over an open connection "
            "(H8)."
        ),
        caught_by=(
            "integration/security/test_hostile_keys.py::"
            "test_a_client_removed_from_the_access_file_gets_no_status_over_an_open_connection"
        ),
    ),
    Fault(
        name="access: atomic operations ignore the prefixes of a client",
        file="node/access/permissions.py",
        before="return next(filter(None, denials), None)",
        after="return None",
        breaks="A client changes the counters and takes the jobs of other programs.",
        caught_by="node/access/tests/test_permissions.py::"
        "test_a_client_may_not_touch_a_key_outside_of_its_prefix",
    ),
)
