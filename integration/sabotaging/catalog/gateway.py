"""Faults in the etcd gateway: which clients it accepts, and what it does while there is no
leader."""

from sabotaging.faults import Fault

GATEWAY: tuple[Fault, ...] = (
    Fault(
        name="an intermediate certificate authority is not trusted without its root",
        file="transport/encryption/tls.py",
        before="context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN",
        breaks="The gateway refuses clients that etcd accepts.",
        caught_by=(
            "api/listener/tests/test_tls.py::"
            "test_an_intermediate_authority_can_be_trusted_without_its_root"
        ),
    ),
    Fault(
        name="the permission check for a new watch requires a leader",
        file="api/services/watch/watch.py",
        before="check = link.check(caller, Need.READ, key, body.range_end, level=ReadLevel.LOCAL)",
        after="check = link.check(caller, Need.READ, key, body.range_end, level=ReadLevel.LEASE)",
        breaks="Without a majority, clients cannot start or reopen watches.",
        caught_by=(
            "api/services/tests/watch/test_watch_requests.py::"
            "test_the_permission_for_the_smallest_key_is_checked_if_a_watch_has_no_key"
        ),
    ),
    Fault(
        name="a serializable read accepts the reply of an own node that is behind",
        file="api/own_node.py",
        before="if call.index >= needed:",
        after="if True:",
        breaks="A client does not see its own write, and a revoked permission still applies.",
        caught_by=(
            "api/tests/test_own_replies.py::"
            "test_the_leader_decides_about_permissions_while_the_own_node_is_behind"
        ),
    ),
    Fault(
        name="a reopened watch that missed nothing keeps other watches closed",
        file="api/services/watch/watch_stream.py",
        before="elif watcher is self._resuming:",
        after="elif False:",
        breaks="A slow client gets no more events of its other watches, without an error.",
        caught_by=(
            "api/services/tests/watch/test_watch_readers.py::"
            "test_a_reopened_watch_without_missed_events_does_not_keep_others_closed"
        ),
    ),
    Fault(
        name="a valid token is looked up only in the cache",
        file="api/access/authenticator.py",
        before="return self._identity_or_none(token, found.state, user)",
        after="return self._remembered_or_none(token)",
        breaks="Clients are refused while an administrator changes other users.",
        caught_by=(
            "api/access/tests/test_authenticator.py::"
            "test_a_token_stays_valid_while_other_users_change"
        ),
    ),
    Fault(
        name="a client that pauses reading counts as disappeared",
        file="transport/process/system.py",
        before="return silence_ms / 1000 if unacknowledged_count else 0.0",
        after="return silence_ms / 1000",
        breaks="Slow readers lose their connection.",
        caught_by=(
            "api/listener/tests/test_vanishing.py::"
            "test_a_client_that_acknowledges_no_data_is_disconnected_but_a_slow_reader_is_not"
        ),
    ),
    Fault(
        name="a watch skips events up to the revision of a replaced cluster",
        file="api/services/watch/subscription.py",
        before="known_revision = min(self._known_revision, self._link.revision)",
        after="known_revision = self._known_revision",
        breaks="Clients miss events after a restore, without an error.",
        caught_by=(
            "api/tests/test_followed_watch.py::"
            "test_a_watch_on_a_replacement_cluster_starts_at_the_revision_of_that_cluster"
        ),
    ),
    Fault(
        name="an unavailable permission check cancels the watch instead of the stream",
        file="api/services/watch/watch_messages.py",
        before="raise error",
        after="pass",
        breaks="Clients never open a canceled watch again, so they miss all later events.",
        caught_by=(
            "api/services/tests/watch/test_watch_requests.py::"
            "test_an_unavailable_permission_check_ends_the_stream_instead_of_the_watch"
        ),
    ),
    Fault(
        name="the check of the admin permission requires a leader",
        file="api/services/maintenance.py",
        before="await self._link.check(caller, Need.ADMIN, level=ReadLevel.LOCAL)",
        after="await self._link.check(caller, Need.ADMIN, level=ReadLevel.LINEARIZABLE)",
        breaks=(
            "After the loss of a majority, clients cannot take a snapshot of the remaining data."
        ),
        caught_by=(
            "api/services/tests/test_maintenance.py::"
            "test_checksums_and_defragment_require_admin_permission"
        ),
    ),
    Fault(
        name="every permission check of the gateway requires a leader",
        file="api/node_client.py",
        before="await self.ask(caller, operation, level=level)",
        after="await self.ask(caller, operation)",
        breaks="Without a majority, clients cannot start watches or take snapshots.",
        caught_by=(
            "api/tests/test_node_client_names.py::"
            "test_permissions_for_local_reads_are_checked_by_the_own_node"
        ),
    ),
    Fault(
        name="shared writes are repeated although the node may have carried them out",
        file="api/shared_requests.py",
        before="if not _is_refusal(error):",
        after="if False:",
        breaks="A client that wrote once can find its old value again after a later write.",
        caught_by=(
            "api/tests/test_shared_requests.py::"
            "test_operations_are_not_repeated_if_the_node_may_have_carried_them_out"
        ),
    ),
    Fault(
        name="an operation gets the error of another call in the same request",
        file="api/shared_requests.py",
        before="elif not waiting.is_dropped():",
        after="elif _pass(waiting, ApiError(Status.INVALID_ARGUMENT, result[-1])):",
        breaks="A correct put fails because of the mistake of another client.",
        caught_by=(
            "api/tests/test_shared_requests.py::"
            "test_one_refused_operation_does_not_fail_the_others_of_its_request"
        ),
    ),
    Fault(
        name="the gateway does not log why its port is still closed",
        file="api/node_client.py",
        before="if passed_s < timeout_s:",
        after="if False:",
        breaks="The gateway serves no etcd clients, and the log contains no reason.",
        caught_by="api/tests/test_node_client.py::test_a_start_that_waits_for_the_node_logs_why",
    ),
    Fault(
        name="the gateway serves before the member list has its URLs",
        file="api/node_client.py",
        before="if (self.node_id, client_urls) in [",
        after="if (0, client_urls) not in [",
        breaks="A client that requests the member list immediately gets no URL of this node.",
        caught_by=(
            "api/tests/test_node_client.py::test_a_gateway_waits_until_the_member_list_has_its_urls"
        ),
    ),
    Fault(
        name="the gateway uses a wildcard as the address of its node",
        file="transport/addresses.py",
        before='return replace(self, host="127.0.0.1")',
        after="return self",
        breaks="The gateway of a node that listens on all interfaces never reaches its node.",
        caught_by=(
            "node/tests/starting/test_settings_of_gateway.py::"
            "test_the_settings_of_the_gateway_are_passed_as_command_line_options"
        ),
    ),
    Fault(
        name="an empty environment variable of etcd counts as set",
        file="client/command/etcd/etcd_flags.py",
        before="if not value:",
        after="if False:",
        breaks="`metastore etcd` refuses an empty ETCD_CLIENT_CERT_AUTH, which etcd ignores.",
        caught_by="client/tests/launchers/test_etcd_flags.py::test_empty_variables_count_as_unset",
    ),
    Fault(
        name="a permission that the own node denies is not checked again by the leader",
        file="api/node_client.py",
        inside="NodeClient.check",
        before="if level == ReadLevel.LINEARIZABLE or denial.code == Status.UNAVAILABLE:",
        after="if True:",
        breaks="A watch is canceled although its user got the permission just before.",
        caught_by=(
            "api/tests/test_node_client_names.py::"
            "test_a_permission_that_the_own_node_denies_is_checked_again_by_the_leader"
        ),
    ),
    Fault(
        name="a new gateway requires a leader to identify a caller",
        file="api/access/authenticator.py",
        inside="Authenticator.identity_of",
        before="await self._known_users.ask(level=level)",
        after="await self._known_users.ask()",
        breaks="A gateway that starts without a majority serves no requests, not even local reads.",
        caught_by=(
            "api/access/tests/test_without_a_leader.py::"
            "test_without_a_leader_a_new_gateway_identifies_callers_of_local_reads"
        ),
    ),
    Fault(
        name="a gateway with outdated users requires a leader to update them",
        file="api/node_client.py",
        before="if attempt:",
        after="if True:",
        breaks="Without a majority, the gateway serves no local reads after a change of users.",
        caught_by=(
            "api/tests/test_node_client_names.py::"
            "test_a_local_read_after_a_change_of_users_needs_no_leader"
        ),
    ),
    Fault(
        name="the number of HTTP/2 control frames is not limited",
        file="api/http2/connection.py",
        before="self._control_count += cost",
        after="pass",
        breaks=(
            "A client can keep the gateway busy with endless pings, settings and resets "
            "(CVE-2023-44487)."
        ),
        caught_by=("api/http2/tests/test_rules.py::test_a_flood_of_useless_frames_must_wait"),
    ),
    Fault(
        name="the reset of a new stream counts only as much as a ping",
        file="api/http2/connection.py",
        before="self._on_control(RESET_COST)",
        after="pass",
        inside="ServerConnection._on_reset",
        breaks=(
            "A client can overload the node with requests that it resets immediately "
            "(CVE-2023-44487)."
        ),
        caught_by="api/http2/tests/test_rules.py::test_rapid_resets_are_only_slowed_down",
    ),
    Fault(
        name="the size of HTTP/2 header fields is not limited",
        file="api/http2/blocks.py",
        before="if self._bytes > 2 * self._fields_bytes_max:",
        after="if False:",
        breaks="Endless CONTINUATION frames fill the memory of the gateway (CVE-2024-27316).",
        caught_by=(
            "api/http2/tests/test_rules.py::test_an_endless_header_block_ends_the_connection"
        ),
    ),
    Fault(
        name="a client can send more data than its flow-control window allows",
        file="api/http2/connection.py",
        before="if stream.receive_window < 0:",
        after="if False:",
        breaks="A client can fill the memory of the gateway with request data.",
        caught_by="api/http2/tests/test_rules.py::test_a_stream_error_resets_only_that_stream",
    ),
    Fault(
        name="the gateway reads requests from a client that reads no responses",
        file="api/grpc/connection.py",
        before="self._transport.pause_reading()",
        inside="GrpcConnection.pause_writing",
        breaks="Unsent responses fill the memory of the gateway.",
        caught_by=(
            "api/grpc/tests/test_connections.py::"
            "test_the_server_stops_reading_from_a_client_that_reads_no_responses"
        ),
    ),
    Fault(
        name="the size of a decompressed message is not limited",
        file="api/grpc/framing.py",
        before="found = unpacking.decompress(message, MESSAGE_BYTES_MAX + 1)",
        after="found = unpacking.decompress(message)",
        breaks=(
            "A compressed message of a few kilobytes can use gigabytes of memory in the gateway."
        ),
        caught_by=(
            "api/grpc/tests/test_framing.py::"
            "test_a_decompression_bomb_uses_only_a_limited_amount_of_memory"
        ),
    ),
    Fault(
        name="a lock entry is taken over without a write",
        file="api/services/queue_waiting.py",
        inside="Place._add_or_take_over",
        before="await self.set_value(value)",
        after="pass",
        breaks="Another gateway deletes the entry of a holder, and two clients hold the lock.",
        caught_by=(
            "api/services/tests/test_lock.py::"
            "test_a_request_given_up_at_one_gateway_leaves_the_entry_to_another_gateway"
        ),
    ),
    Fault(
        name="a late lock request deletes the entry of a later request",
        file="api/services/queue_waiting.py",
        before="if not has_entered and place.revision != calls.entered:",
        after="if False:",
        breaks="A client that has changed the gateway loses its place in the queue, or the lock.",
        caught_by=(
            "api/services/tests/test_lock.py::"
            "test_a_late_request_leaves_the_entry_to_a_later_one_at_another_gateway"
        ),
    ),
    Fault(
        name="a closed watch forgets that its range did not change for a long time",
        file="api/services/watch/subscription.py",
        before="self.next_revision = max(self.next_revision, first_revision)",
        after="pass",
        breaks="The watch of a slow reader ends as compacted, although no event is missing.",
        caught_by=(
            "api/services/tests/watch/test_watch_readers.py::"
            "test_a_closed_watch_is_reopened_at_its_first_unread_event"
        ),
    ),
    Fault(
        name="a progress request is lost with the connection",
        file="client/watches/watch_manager.py",
        before="if stream.wants_sign or stream.is_catching_up:",
        after="if stream.is_catching_up:",
        breaks="After a failover, a progress request is answered late or never.",
        caught_by=(
            "client/tests/coordination/test_watch_revisions.py::"
            "test_a_progress_request_is_repeated_after_a_reconnect"
        ),
    ),
    Fault(
        name="web pages of other origins can use the gateway",
        file="api/web/app.py",
        before="self._rules.check(request)",
        after="pass",
        breaks="Any web page can read and write keys through the browser of a user.",
        caught_by="api/web/tests/test_browsers.py::test_a_page_of_another_origin_cannot_write",
    ),
    Fault(
        name="any domain name counts as a name of the gateway",
        file="api/web/browsers.py",
        before='if not request.secure and not _is_safe(parts.hostname or ""):',
        after="if False:",
        breaks="A page whose domain is pointed to 127.0.0.1 can read and write keys.",
        caught_by=(
            "api/web/tests/test_browsers.py::test_a_domain_that_points_to_this_machine_cannot_write"
        ),
    ),
    Fault(
        name="the dashboard shows the cluster without a login",
        file="api/dashboard/page_server.py",
        before="await self._check_user(caller)",
        inside="PageServer._read_overview",
        breaks="With users, everybody can see the addresses and the state of all nodes.",
        caught_by=(
            "integration/etcd/dashboard/test_dashboard.py::"
            "test_with_users_each_request_needs_a_token_and_only_root_transfers_the_leadership"
        ),
    ),
    Fault(
        name="the dashboard shows the history without a login",
        file="api/dashboard/page_server.py",
        before="await self._check_user(caller)",
        inside="PageServer._read_history",
        breaks="With users, everybody can see the load and the failures of the cluster.",
        caught_by=(
            "integration/etcd/dashboard/test_dashboard.py::"
            "test_with_users_each_request_needs_a_token_and_only_root_transfers_the_leadership"
        ),
    ),
    Fault(
        name="the dashboard reads keys with the permissions of the gateway",
        file="api/dashboard/user_reads.py",
        before="results = await self._link.ask_all(self._caller, operations, level=self._level)",
        after="results = await self._link._perform(operations, self._level, None)",
        breaks="Every user of the dashboard can read all keys.",
        caught_by=(
            "integration/etcd/dashboard/test_dashboard.py::"
            "test_with_users_each_request_needs_a_token_and_only_root_transfers_the_leadership"
        ),
    ),
    Fault(
        name="every user can transfer the leadership in the dashboard",
        file="api/dashboard/page_server.py",
        before="await self._check_admin(caller)",
        inside="PageServer._transfer",
        breaks="Users without the role root can interrupt all writes.",
        caught_by=(
            "integration/etcd/dashboard/test_dashboard.py::"
            "test_with_users_each_request_needs_a_token_and_only_root_transfers_the_leadership"
        ),
    ),
)
