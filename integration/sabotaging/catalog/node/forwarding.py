"""Faults in forwarding: a follower passes requests to the leader for clients that cannot reach it.

References such as (G1) name scenarios in integration/README.md.
"""

from sabotaging.faults import Fault

HOP = "node/tests/serving/test_forwarding.py::"
DETOUR = "client/tests/connections/test_detours.py::"

FORWARDING: tuple[Fault, ...] = (
    Fault(
        name="the leader accepts a forwarded request again if it arrives twice",
        file="node/forwarding/forwarded.py",
        before="if sender.is_open and requests.first == sender.last + 1:",
        after="if sender.is_open:",
        breaks="A write without a session is applied twice (G1).",
        caught_by=HOP + "test_a_forwarded_request_is_accepted_once_though_it_arrives_twice",
    ),
    Fault(
        name="the leader accepts forwarded requests that follow a lost request",
        file="node/forwarding/forwarded.py",
        before="sender.last, sender.is_open = last, False",
        after="sender.last = last",
        breaks="The lost write is sent again and overwrites a later write to the same key.",
        caught_by=HOP
        + "test_requests_after_a_lost_one_are_refused_until_the_follower_starts_a_new_sequence",
    ),
    Fault(
        name="a restarted leader accepts forwarded requests of an earlier term",
        file="node/forwarding/forwarded.py",
        before="if self._core.role is not Role.LEADER or self._core.term != requests.term:",
        after="if False:",
        breaks="A write without a session is applied twice (G1).",
        caught_by=HOP
        + "test_a_leader_does_not_accept_requests_that_were_forwarded_in_an_earlier_term",
    ),
    Fault(
        name="the leader ignores the client's public key in a forwarded request",
        file="node/forwarding/forwarded.py",
        before="row.user,",
        after='"",',
        breaks="The leader checks the permissions of the wrong client.",
        caught_by=HOP + "test_a_forwarded_request_contains_the_key_of_its_client",
    ),
    Fault(
        name="a follower forwards requests to a leader that sends no heartbeats",
        file="node/forwarding/forwarder.py",
        before="if not self._core.has_heard_leader(self._leader_silence_ticks_max):",
        after="if False:",
        breaks=(
            "Writes end with an unknown outcome, although the client could have sent them to the "
            "next leader."
        ),
        caught_by=HOP + "test_nothing_is_forwarded_while_the_leader_sends_no_heartbeats",
    ),
    Fault(
        name="a follower forwards requests without a limit for unanswered ones",
        file="node/forwarding/forwarder.py",
        before="while self._queue and self._unanswered_bytes < UNANSWERED_BYTES_MAX:",
        after="while self._queue:",
        breaks=(
            "Forwarded writes delay the replies to heartbeats, so the leader treats its followers "
            "as lost."
        ),
        caught_by=HOP + "test_a_follower_limits_the_size_of_unanswered_forwarded_requests",
    ),
    Fault(
        name="a write sent directly to the leader overtakes a forwarded write",
        file="client/connections/connection_pool.py",
        before="if self._detour is not None and self._detour.has_forwarded():",
        after="if False:",
        breaks="The earlier of two writes to a key overwrites the later one.",
        caught_by=DETOUR + "test_a_write_to_the_leader_does_not_overtake_a_forwarded_one",
    ),
    Fault(
        name="a client that cannot reach the leader does not use forwarding",
        file="client/connections/connection_pool.py",
        before="if self._is_leader_out_of_reach(endpoint, direct, now):",
        after="if False:",
        breaks=(
            "A client that reaches only one follower, for example through a port-forward, gets no "
            "replies."
        ),
        caught_by=DETOUR + "test_a_client_that_reaches_only_one_follower_can_write_and_read",
    ),
)
