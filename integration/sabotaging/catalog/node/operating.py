"""Faults in the information for operators: the verdict on a cluster, and the log of a node."""

from sabotaging.faults import Fault

OPERATOR: tuple[Fault, ...] = (
    Fault(
        name="a follower expects messages from all voters",
        file="node/membership/presence.py",
        before="if self._core.hears_leader:",
        after="if False:",
        breaks="A follower reports healthy members as silent.",
        caught_by=(
            "node/membership/tests/test_presence.py::"
            "test_a_follower_counts_the_silence_of_voters_only_while_it_has_no_leader"
        ),
    ),
    Fault(
        name="a running election is reported as a lost quorum",
        file="node/monitoring/health.py",
        before="patience_ticks = timeout_ticks * (1 if leads else SILENT_TIMEOUTS_WITHOUT_LEADER)",
        after="patience_ticks = timeout_ticks",
        breaks="Every election causes a false alarm for the operator.",
        caught_by=(
            "node/tests/monitoring/test_health.py::"
            "test_a_running_election_is_not_logged_as_a_lost_quorum"
        ),
    ),
    Fault(
        name="the verdict on a cluster ignores a node that does not reply",
        file="transport/health/rules.py",
        before="for n in sorted({*cluster.errors, *cluster.silent_s}) if cluster.running else ():",
        after="for n in ():",
        breaks="A cluster that the next failure would stop is reported as healthy.",
        caught_by=(
            "transport/tests/test_health_rules.py::"
            "test_the_verdict_states_the_problem_and_its_severity"
        ),
    ),
    Fault(
        name="the verdict on a cluster ignores nodes that form a second cluster",
        file="transport/health/rules.py",
        before="for n, common in cluster.foreign.items():",
        after="for n, common in ():",
        breaks="Clients write to two clusters, and the status reports one healthy cluster.",
        caught_by=(
            "transport/tests/test_health_rules.py::"
            "test_the_verdict_states_the_problem_and_its_severity"
        ),
    ),
    Fault(
        name="refused connections that are normal in a healthy cluster cause warnings",
        file="transport/encryption/handshake_monitor.py",
        before="level = logging.DEBUG if failure in _ORDINARY else logging.WARNING",
        after="level = logging.WARNING",
        breaks="A healthy cluster logs warnings at every start.",
        caught_by=(
            "transport/tests/encryption/test_handshake_monitor.py::"
            "test_a_plaintext_client_is_refused_counted_and_logged_and_the_others_are_served"
        ),
    ),
    Fault(
        name="`metastore status` exits with 0 if the cluster has a problem",
        file="client/command/cluster/status.py",
        before="ctx.exit(EXIT_CODES[view.verdict.health])",
        after="return",
        breaks="A monitoring script does not detect that an operator must act.",
        caught_by=(
            "client/tests/command/test_commands.py::"
            "test_status_lists_every_node_and_reports_nodes_that_do_not_answer"
        ),
    ),
    Fault(
        name="an idle leader does not try to write",
        file="node/monitoring/write_probe.py",
        before='self._core.propose(b"")',
        after="pass",
        breaks="An idle cluster whose disks hang is reported as healthy.",
        caught_by=(
            "integration/simulator/tests/scenarios/test_health_table.py::"
            "test_the_indicators_agree_with_a_write[hanging disk-followers]"
        ),
    ),
    Fault(
        name="nodes that a recovery has removed continue as a second cluster",
        file="node/membership/leader_search.py",
        before="if book.asked_first:",
        after="if False:",
        breaks="Two clusters with one id acknowledge different writes.",
        caught_by=(
            "integration/storage/test_recover.py::"
            "test_a_node_that_has_the_only_copy_of_a_write_says_so_when_it_is_refused"
        ),
    ),
    Fault(
        name="a node that a recovery has removed does not compare its log",
        file="node/storage/identity_errors.py",
        before="if (last_term, last_index) <= (term, index):",
        after="if True:",
        breaks="An operator deletes the only copy of acknowledged writes.",
        caught_by=(
            "integration/storage/test_recover.py::"
            "test_a_node_that_has_the_only_copy_of_a_write_says_so_when_it_is_refused"
        ),
    ),
    Fault(
        name="the nodes that a recovery has removed can stop the recovered node",
        file="node/membership/registration_frames.py",
        before="if isinstance(error, OtherFounding) and self.is_recovered:",
        after="if False:",
        breaks="The node that the operator has chosen stops, and advises to empty its directory.",
        caught_by=(
            "integration/storage/test_recover.py::"
            "test_a_node_that_has_the_only_copy_of_a_write_says_so_when_it_is_refused"
        ),
    ),
    Fault(
        name="a closed output pipe stops a detached cluster",
        file="client/command/local/command.py",
        before="if not is_detached:",
        after="if True:",
        breaks="`metastore local --detach | head -3` stops the cluster that it has started.",
        caught_by=(
            "scripts/tests/test_launch_local_cluster.py::"
            "test_a_detached_cluster_keeps_running_if_nobody_reads_its_addresses"
        ),
    ),
    Fault(
        name="`metastore watch` does not notice that its output pipe was closed",
        file="client/command/terminal/interrupts.py",
        before="signal.pthread_kill(main_thread, signal.SIGINT)",
        after="pass",
        breaks="`metastore watch jobs/ | head -1` ends only at the next change.",
        caught_by=(
            "client/tests/command/test_coordination_commands.py::"
            "test_watch_exits_with_141_as_soon_as_its_output_pipe_is_closed"
        ),
    ),
    Fault(
        name="a node id is reported as used twice although one process is left",
        file="transport/peers/peer_transport.py",
        before="and min(last, self._asked.get(node_id, -math.inf)) >= oldest",
        after="and last >= oldest",
        breaks="After the copy of a machine was stopped, operators search for it in vain.",
        caught_by=(
            "transport/tests/peers/test_peer_transport_foundings.py::"
            "test_a_node_id_that_two_running_processes_use_is_reported_until_one_of_them_stops"
        ),
    ),
    Fault(
        name="the text of an event is formatted even if the event is not logged",
        file="node/logs.py",
        before="elif is_debug:",
        after="else:",
        breaks="A busy node spends processor time on text that is never used.",
        caught_by=(
            "node/tests/monitoring/test_logs.py::test_an_event_below_the_log_level_is_not_formatted"
        ),
    ),
    Fault(
        name="a repeated event is logged each time",
        file="node/monitoring/repeats.py",
        before="if record is None:",
        after="if True:",
        breaks="While the disk is slow, repeated warnings hide all other messages in the log.",
        caught_by=(
            "node/tests/monitoring/test_health.py::"
            "test_slow_syncs_are_logged_immediately_and_then_once_a_minute_with_their_count"
        ),
    ),
    Fault(
        name="a follower that is still silent is logged as returned",
        file="node/monitoring/health.py",
        before="elif since is not None and ticks <= timeout_ticks:",
        after="elif since is not None:",
        breaks="The log contains the return of a follower that still sends no messages.",
        caught_by=(
            "node/tests/monitoring/test_health.py::"
            "test_a_leader_logs_a_lost_follower_once_and_its_return"
        ),
    ),
    Fault(
        name="a node reports that it is ready before its etcd gateway is ready",
        file="node/monitoring/service_state.py",
        before="if not missing and self._gateway_serves.is_set():",
        after="if not missing:",
        breaks="Services that systemd starts after the node cannot connect to the gateway.",
        caught_by=(
            "node/tests/monitoring/test_service_state.py::"
            "test_a_node_with_an_etcd_gateway_is_ready_only_when_the_gateway_is_ready"
        ),
    ),
    Fault(
        name="a node reports that it is ready as soon as it knows the leader",
        file="node/monitoring/readiness.py",
        before="return NO_VOTE if self._is_joining() else BEHIND",
        after='return ""',
        breaks="A rolling restart stops the next node too early, and the quorum is lost.",
        caught_by=(
            "node/tests/monitoring/test_readiness.py::"
            "test_a_node_is_ready_when_it_has_applied_the_commit_index_of_the_leader"
        ),
    ),
    Fault(
        name="a node is ready although the leader may still refuse it",
        file="node/monitoring/readiness.py",
        before='return "" if self._is_registered else NOT_REGISTERED',
        after='return ""',
        breaks="A rolling restart continues although a node without its data has just stopped.",
        caught_by=(
            "node/tests/monitoring/test_readiness.py::"
            "test_a_node_that_the_leader_may_still_refuse_is_not_ready"
        ),
    ),
    Fault(
        name="a node is ready although it lacks what was written while it caught up",
        file="node/monitoring/readiness.py",
        before="self._ticks_left, self._read_index = self._limit_ticks, None",
        after="self._ticks_left = self._limit_ticks",
        breaks="A rolling restart stops the next node before this one has all entries.",
        caught_by=(
            "node/tests/monitoring/test_readiness.py::"
            "test_a_node_that_needed_long_asks_again_what_it_lacks_meanwhile"
        ),
    ),
    Fault(
        name="child processes inherit the socket of the service manager",
        file="transport/process/service_manager.py",
        before='self._address = environment.pop("NOTIFY_SOCKET", "")',
        after='self._address = environment.get("NOTIFY_SOCKET", "")',
        breaks="The gateway process can report to systemd that the node is ready or stopping.",
        caught_by=(
            "transport/tests/test_service_manager.py::"
            "test_the_variables_of_the_service_manager_are_removed_from_the_environment"
        ),
    ),
    Fault(
        name="a leader that stops can choose a successor that is far behind",
        file="node/membership/promotion.py",
        before="priority = member.priority if self._is_near(member) else -1",
        after="priority = member.priority",
        breaks="The successor cannot take over in time, and clients wait for an election.",
        caught_by=(
            "node/membership/tests/test_promotion.py::"
            "test_the_longest_log_decides_on_the_successor_if_the_highest_priority_is_far_behind"
        ),
    ),
    Fault(
        name="the details of the status follow a new leader only at the next tick",
        file="node/monitoring/status_publisher.py",
        before="if facts[:3] != self._shown[:3]:",
        after="if False:",
        breaks="The metrics and the health check of a new leader report that there is no leader.",
        caught_by="integration/simulator/tests/scenarios/test_health.py::"
        "test_the_status_of_a_new_leader_never_reports_that_there_is_no_leader",
    ),
    Fault(
        name="a node guesses which member it is",
        file="node/settings/placement.py",
        before="if len(found) == 1:",
        after="if found:",
        breaks="Two machines start with the same node id.",
        caught_by=(
            "node/tests/starting/test_placement.py::test_a_node_does_not_guess_which_member_it_is"
        ),
    ),
)
