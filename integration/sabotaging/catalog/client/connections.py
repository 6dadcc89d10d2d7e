"""Faults in the connections and the watches of the client."""

from sabotaging.faults import Fault

CALLS = "client/tests/calls/test_client.py::"
CLOSING = "client/tests/connections/test_closing.py::"
DROPPING = "client/tests/connections/test_dropping.py::"
FORKS = "client/tests/connections/test_forks.py::"
NUMBERING = "client/tests/connections/test_numbering.py::"
RESTORED = "client/tests/connections/test_restored_clusters.py::"
SILENCE = "client/tests/connections/test_silence.py::"
SESSIONS = "client/tests/connections/test_sessions.py::"
WATCH = "client/tests/coordination/test_watch.py::"
WATCH_REVISIONS = "client/tests/coordination/test_watch_revisions.py::"

CONNECTIONS: tuple[Fault, ...] = (
    Fault(
        name="a write without a session is sent again if no reply arrives",
        file="client/connections/pending_request.py",
        before="return self.is_repeatable or self.session is not None",
        after="return True",
        breaks="The cluster may apply the write twice (G1).",
        caught_by=(
            "client/tests/calls/test_client.py::"
            "test_without_a_session_a_write_without_an_answer_is_unknown_and_never_repeated"
        ),
    ),
    Fault(
        name="a write that may have been applied is reported as not applied",
        file="client/connections/pending_request.py",
        before="return (self.is_sent or self.is_lost) and not self.is_harmless",
        after="return self.is_sent and not self.is_harmless",
        breaks="The program repeats the write, and the cluster applies it twice (G1).",
        caught_by=SESSIONS
        + "test_a_write_that_may_be_applied_ends_as_unknown_even_if_later_refused_as_invalid",
    ),
    Fault(
        name="a write without a session is sent again after its connection broke",
        file="client/connections/routing.py",
        before="if call.is_sent and not call.may_be_sent_again():",
        after="if False:",
        breaks="The cluster may apply the write twice (G1).",
        caught_by=CALLS + "test_without_a_session_a_batch_with_a_write_is_not_repeated",
    ),
    Fault(
        name="a write without a session is sent again after an unknown outcome",
        file="client/connections/routing.py",
        before="elif failure.code == ErrorCode.OUTCOME_UNKNOWN and call.may_be_sent_again():",
        after="elif failure.code == ErrorCode.OUTCOME_UNKNOWN:",
        breaks="The cluster may apply the write twice (G1).",
        caught_by=(
            "client/tests/calls/test_client.py::"
            "test_without_a_session_a_write_without_an_answer_is_unknown_and_never_repeated"
        ),
    ),
    Fault(
        name="a repeated write gets a new sequence number",
        file="client/connections/sessions.py",
        before="if call.session is not None:",
        after="if False:",
        breaks=(
            "The cluster treats the repeated write as a new one and applies it twice (§6.3 of the "
            "dissertation; G1)."
        ),
        caught_by=SESSIONS + "test_a_write_with_a_lost_reply_is_repeated_with_the_same_number",
    ),
    Fault(
        name="two writes get the same sequence number",
        file="client/connections/sessions.py",
        before="self._next_sequence += 1",
        after="pass",
        breaks="The second write gets the reply to the first one and is not applied (G1).",
        caught_by=SESSIONS + "test_writes_are_numbered_in_one_session_and_reads_are_not",
    ),
    Fault(
        name="an unanswered write is reported to the cluster as answered",
        file="client/connections/sessions.py",
        before="below = unanswered[0].sequence if unanswered else self._next_sequence",
        after="below = self._next_sequence",
        breaks=(
            "The cluster deletes the reply that the client needs when it repeats the write (G1)."
        ),
        caught_by=NUMBERING
        + "test_a_session_header_confirms_all_numbers_below_the_first_unanswered_one",
    ),
    Fault(
        name="a write whose reply was lost is repeated in a new session",
        file="client/connections/routing.py",
        before="elif call.is_lost or refusal == schema.REPLY_TOO_LARGE:",
        after="elif refusal == schema.REPLY_TOO_LARGE:",
        breaks=(
            "The new session cannot detect the repetition, so the cluster may apply the write "
            "twice (G1)."
        ),
        caught_by=(
            "client/tests/connections/test_sessions.py::"
            "test_the_outcome_is_unknown_if_the_session_expired_and_the_reply_was_lost"
        ),
    ),
    Fault(
        name="a request is sent after its deadline",
        file="client/connections/routing.py",
        before="if call.deadline <= now:",
        after="if False:",
        breaks=(
            "A write may be applied after its call failed with `Unavailable`, which excludes this."
        ),
        caught_by=CALLS + "test_a_write_that_timed_out_before_it_was_sent_is_never_sent",
    ),
    Fault(
        name="a watch does not drop events that it has already delivered",
        file="client/watches/watch_state.py",
        before="if events and events[0][0][MOD] < self.next_revision:",
        after="if False:",
        breaks="After a move to another node, a program gets the same change twice (F6).",
        caught_by=WATCH_REVISIONS + "test_a_watch_does_not_deliver_an_event_twice",
    ),
    Fault(
        name="a progress report skips a revision that has arrived only in part",
        file="client/watches/watch_state.py",
        before="return",
        after="pass",
        breaks=(
            "If the connection breaks at this moment, the events of this revision are never "
            "delivered (F6)."
        ),
        caught_by=(
            "client/tests/coordination/test_watch_revisions.py::"
            "test_a_progress_report_between_fragments_does_not_skip_their_events"
        ),
    ),
    Fault(
        name="a watch keeps the incomplete revision of a broken connection",
        file="client/watches/watch_state.py",
        inside="WatchState.opening_frame",
        before="self._fragments.clear()",
        after="pass",
        breaks="Some events of this revision are delivered twice (F6).",
        caught_by=(
            "client/tests/coordination/test_watch_revisions.py::"
            "test_events_of_an_incomplete_revision_are_not_duplicated_after_a_reconnect"
        ),
    ),
    Fault(
        name="a watch delivers a revision that has arrived only in part",
        file="client/watches/watch_state.py",
        before="if frame.is_fragment:",
        after="if False:",
        breaks="A program gets only some of the changes of a transaction (F6).",
        caught_by=WATCH_REVISIONS
        + "test_fragments_of_a_revision_are_joined_despite_a_progress_report_in_between",
    ),
    Fault(
        name="a watch continues one revision too late",
        file="client/watches/watch_state.py",
        before="self.next_revision = max(self.next_revision, frame.revision + 1)",
        after="self.next_revision = max(self.next_revision, frame.revision + 2)",
        breaks="The watch does not deliver one of the changes (F6).",
        caught_by=(
            "client/tests/coordination/test_watch.py::"
            "test_a_watch_resumes_at_another_node_when_its_node_fails"
        ),
    ),
    Fault(
        name="a watch of a compacted revision ends without an error",
        file="client/watches/watch_manager.py",
        before="if frame.compact_revision:",
        after="if False:",
        breaks="The program gets no information that compacted changes are missing (F6).",
        caught_by=WATCH
        + "test_a_compacted_watch_delivers_earlier_events_before_it_raises_compacted",
    ),
    Fault(
        name="a new watch starts at its node's revision even if the client is ahead",
        file="client/watches/watch_state.py",
        before="self.next_revision = max(frame.revision, self.known_revision) + 1",
        after="self.next_revision = frame.revision + 1",
        breaks=(
            "If the node of the watch is behind, a program gets its own earlier write as a new "
            "change (F6)."
        ),
        caught_by=(
            "client/tests/coordination/test_watch.py::"
            "test_a_watch_omits_changes_that_the_client_has_already_seen_in_a_reply"
        ),
    ),
    Fault(
        name="a thread that times out does not pass the I/O on to a waiting thread",
        file="client/connections/driver.py",
        before="next(iter(self._waiting)).notify()",
        after="pass",
        breaks="The other threads wait for replies that have already arrived.",
        caught_by="client/tests/aio/test_driver_thread.py::"
        "test_a_thread_that_times_out_passes_the_io_on_to_another_waiting_thread",
    ),
    Fault(
        name="closing a client in a signal handler waits for the interrupted thread",
        file="client/connections/driver.py",
        inside="Driver.close",
        before="if self.is_interrupted():",
        after="if False:",
        breaks="A program that closes its client in a signal handler hangs.",
        caught_by="client/tests/connections/test_closing.py::"
        "test_a_signal_handler_can_close_the_client_while_a_watch_waits",
        hangs=True,
    ),
    Fault(
        name="a forked process uses the session of its parent",
        file="client/connections/driver.py",
        before="self._router.watching.inherit(inherited.watching)",
        after="self._router._sessions = inherited._sessions",
        breaks="Two writes get the same number, and the cluster drops one of them.",
        caught_by=FORKS + "test_a_child_writes_in_its_own_session_although_the_client_was_locked",
    ),
    Fault(
        name="a revision that was read from a watch includes the events of later ones",
        file="client/watches/watch.py",
        before="while unread and unread[0].item.mod_revision == revision:",
        after="while unread:",
        breaks="A program that continues with single events does not get these later events (F6).",
        caught_by=WATCH_REVISIONS
        + "test_a_reader_that_stops_iterating_revisions_continues_at_the_next_revision",
    ),
    Fault(
        name="an asyncio call is sent before an earlier watch is accepted",
        file="client/connections/routing.py",
        before="elif self.watching.must_wait(call, now):",
        after="elif False:",
        breaks="The watch can miss a change that the program made after it created the watch.",
        caught_by="client/tests/aio/test_aio_watch.py::"
        "test_calls_wait_until_an_earlier_watch_is_accepted_but_keep_alives_do_not",
    ),
    Fault(
        name="a call in a signal handler waits for the call that it interrupted",
        file="client/connections/driver.py",
        before="is_waiting = self._environment.thread_id() in self._waiting_threads",
        after="is_waiting = False",
        breaks="The program hangs until the call in the signal handler times out.",
        caught_by=CLOSING
        + "test_a_call_from_a_signal_handler_that_interrupted_another_call_is_refused",
        hangs=True,
    ),
    Fault(
        name="a call in a finalizer waits for a lock that its own thread holds",
        file="client/connections/driver.py",
        before="return is_waiting or self._has_lock()",
        after="return is_waiting",
        breaks="The program hangs and never continues.",
        caught_by=CLOSING
        + "test_a_finalizer_call_is_served_or_refused_at_any_line_of_another_call",
        hangs=True,
    ),
    Fault(
        name="a late reply to a request that was sent again is ignored",
        file="client/connections/routing.py",
        before=(
            "call = connection.waiting.pop(reply.request_id, None) or self._late(connection, reply)"
        ),
        after="call = connection.waiting.pop(reply.request_id, None)",
        breaks="A write ends with an unknown outcome, although a slow node has confirmed it.",
        caught_by=(
            "client/tests/connections/test_silence.py::"
            "test_a_late_reply_ends_a_call_that_was_sent_again"
        ),
    ),
    Fault(
        name="a watch stays at a node that has stopped responding",
        file="client/watches/watch_manager.py",
        before="if is_silent or not stream.is_answered:",
        after="if not stream.is_answered:",
        breaks="Events, and locks that depend on them, are delayed until the connection breaks.",
        caught_by=SILENCE + "test_a_watch_moves_to_another_node_if_a_node_stops_answering",
    ),
    Fault(
        name="a garbage-collected client keeps its connections",
        file="client/connections/driver.py",
        inside="Driver.__del__",
        before="self._end()",
        breaks="A program that creates a client for each task runs out of file descriptors.",
        caught_by=DROPPING
        + "test_a_garbage_collected_client_releases_its_file_descriptors_and_threads",
    ),
    Fault(
        name="a socket is created although there are too few file descriptors",
        file="client/connections/descriptors.py",
        before="return len(opened) == 2 * PIPES_NEEDED",
        after="return True",
        breaks="libzmq aborts the whole program.",
        caught_by=DROPPING + "test_a_shortage_of_file_descriptors_raises_unavailable",
    ),
    Fault(
        name="a waiting call blocks all greenlets",
        file="client/connections/greenlets.py",
        before="if not _is_patched():",
        after="if True:",
        breaks="A program with gevent stops until the call has ended.",
        caught_by="client/tests/connections/test_greenlets.py::"
        "test_a_call_that_waits_lets_other_greenlets_run",
    ),
    Fault(
        name="a client never connects to a cluster that was restored from a backup",
        file="client/connections/connection_pool.py",
        before="if self.discovery.is_own_place(connection.endpoint) and not is_old_cluster_alive:",
        after="if False:",
        breaks="After a restore, every program that uses the cluster must be restarted.",
        caught_by=RESTORED + "test_a_running_client_continues_with_a_restored_cluster",
    ),
    Fault(
        name="a watch continues after a restored cluster has replaced the old one",
        file="client/watches/watch_manager.py",
        before="stream.is_outdated = stream.is_created",
        after="pass",
        breaks="The program misses changes and gets no error.",
        caught_by=RESTORED + "test_a_watch_from_before_the_restore_ends_with_the_reason",
    ),
    Fault(
        name="a client fails if an advertised address leads to another cluster",
        file="client/connections/connection_pool.py",
        before="elif connection.endpoint in self.discovery.given:",
        after="elif connection.endpoint:",
        breaks=(
            "Behind a port forward, the leader's address can belong to a local cluster, and then "
            "all calls fail."
        ),
        caught_by=RESTORED
        + "test_a_client_does_not_write_to_another_cluster_at_an_advertised_address",
    ),
    Fault(
        name="reading a watch of a closed client raises an operational error",
        file="client/watches/watch.py",
        before="if driver.is_closed and not has_unread():",
        after="if False:",
        breaks="A program that retries after every operational error never stops.",
        caught_by=WATCH + "test_a_waiting_reader_gets_unavailable_once_when_the_client_is_closed",
    ),
    Fault(
        name="a client logs a leader as found although this leader has failed",
        file="client/connections/discovery.py",
        before=(
            "if leader_id == node_id or not "
            "(found in self._pauses or found in self._silent_leaders):"
        ),
        after="if True:",
        breaks="The log names the failed node as the current leader.",
        caught_by="client/tests/connections/test_discovery.py::"
        "test_a_failed_leader_that_a_follower_still_names_is_not_logged_as_found",
    ),
    Fault(
        name="a client does not wait for room in a full queue",
        file="client/connections/sockets.py",
        before="self.messages.awaits_room = True",
        after="pass",
        breaks="The queued requests are sent only after the next reply or timeout.",
        caught_by="client/tests/connections/test_sockets.py::"
        "test_a_wait_ends_when_a_full_channel_accepts_messages_again",
    ),
    Fault(
        name="a client sends on a socket of a destroyed context",
        file="client/connections/sockets.py",
        before="if self.socket.closed:",
        after="if False:",
        breaks="close() raises an error of ZeroMQ.",
        caught_by="client/tests/connections/test_dropping.py::"
        "test_a_client_can_be_closed_after_the_program_destroyed_its_context",
    ),
    Fault(
        name="a dropped asyncio client warns before it stops its thread",
        file="client/aio/bridge.py",
        before="self._driving.drop()",
        after='warnings.warn("dropped", ResourceWarning); self._driving.drop()',
        breaks="If warnings are errors, the thread and its connections remain.",
        caught_by="client/tests/connections/test_dropping.py::"
        "test_a_dropped_asyncio_client_ends_its_thread_even_if_warnings_are_errors",
    ),
    Fault(
        name="a dropped client warns before it closes its sockets",
        file="client/connections/driver.py",
        inside="Driver.__del__",
        before="self._end()",
        after='warnings.warn("dropped", ResourceWarning); self._end()',
        breaks="If warnings are errors, the connections and the session remain.",
        caught_by="client/tests/connections/test_dropping.py::"
        "test_a_dropped_client_closes_its_sockets_even_if_warnings_are_errors",
    ),
    Fault(
        name="a dropped asyncio client still accepts calls",
        file="client/aio/bridge.py",
        inside="Bridge.__del__",
        before="self._is_closed = True",
        breaks="A lock that was dropped with the client waits for a reply without end.",
        caught_by="client/tests/connections/test_dropping.py::"
        "test_a_dropped_asyncio_client_refuses_calls",
    ),
    Fault(
        name="status forgets the known address of a restored member",
        file="client/command/cluster/cluster_view.py",
        before='members = {node_id: found or addresses.get(node_id, "") '
        "for node_id, found in members.items()}",
        after="pass",
        breaks="The advice is to add an address that the settings already contain.",
        caught_by="client/tests/command/test_commands.py::"
        "test_status_keeps_the_known_address_of_a_stopped_member_that_has_registered_none",
    ),
)
