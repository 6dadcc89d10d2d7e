"""Runs interaction files: the table of commands, and the commands that call or inspect a node.

driving.py contains the other commands. This module uses only the public interface of
the core. The texts of refusals come from the core.
"""

import random
from collections.abc import Callable
from functools import partial

from integration.conformance.datadriven import Directive
from integration.conformance.driving import (
    on_deliver_msgs,
    on_process_append_thread,
    on_process_apply_thread,
    on_process_ready,
    on_stabilize,
)
from integration.conformance.environment import (
    CommandFailed,
    Environment,
    HarnessStorage,
    Node,
    find_node,
    first_node,
    level_named,
    second_number,
)
from integration.conformance.sentences import ERRORS
from integration.conformance.text import (
    ROLE_NAMES,
    describe_entry,
    describe_message,
    describe_progress,
    parse_change,
)
from metastore.node.raft.config import RaftConfig
from metastore.node.raft.messages import ForgetLeader, InstallSnapshot
from metastore.node.raft.model import NO_LIMIT, ConfigurationState, RaftError, RaftRole, Snapshot
from metastore.node.raft.storage import LogCompacted

ELECTION_TIMEOUT_TICKS = 3
HEARTBEAT_TICKS = 1
INFLIGHT_COUNT_MAX = (1 << 31) - 1
_READ_ONLY = (None, "safe", "lease-based")


def on_add_nodes(env: Environment, directive: Directive) -> None:
    counts = directive.positional_numbers()
    if len(counts) != 1:
        raise directive.malformed("needs the number of nodes")
    bootstrap = _bootstrap_snapshot(directive)
    for _ in range(counts[0]):
        storage = HarnessStorage()
        if bootstrap.index:
            storage.apply_snapshot(bootstrap)
        storage.history.append(bootstrap)
        config = _config(env, directive, len(env.nodes) + 1, storage, bootstrap.index)
        env.nodes.append(Node(config, storage))


def _bootstrap_snapshot(directive: Directive) -> Snapshot:
    keys = ("voters", "learners", "index", "content")
    if all(directive.values_or_none(key) is None for key in keys):
        return Snapshot()
    index = directive.number("index", 0)
    if index <= 1:
        raise CommandFailed("index must be specified as > 1 due to bootstrap")
    configuration = ConfigurationState(
        voters=directive.numbers("voters"), learners=directive.numbers("learners")
    )
    content = directive.value_or_none("content") or ""
    return Snapshot(index, 1, configuration, content.encode())


def _config(
    env: Environment, directive: Directive, node_id: int, storage: HarnessStorage, applied: int
) -> RaftConfig:
    read_only = directive.value_or_none("read-only")
    if read_only not in _READ_ONLY:
        raise directive.malformed(f"read-only must be safe or lease-based, not {read_only!r}")
    return RaftConfig(
        id=node_id,
        election_timeout_ticks=ELECTION_TIMEOUT_TICKS,
        heartbeat_ticks=HEARTBEAT_TICKS,
        storage=storage,
        applied=applied,
        async_storage_writes=directive.flag("async-storage-writes"),
        max_append_bytes=NO_LIMIT,
        max_committed_bytes_per_ready=directive.number("max-committed-size-per-ready", 0),
        max_inflight_count=directive.number("inflight", INFLIGHT_COUNT_MAX),
        pre_vote=directive.flag("prevote"),
        check_quorum=directive.flag("checkquorum"),
        ignores_forget_leader=read_only == "lease-based",
        disable_proposal_forwarding=False,
        disable_change_validation=directive.flag("disable-conf-change-validation"),
        step_down_on_removal=directive.flag("step-down-on-removal"),
        random=random.Random(node_id),
        tracer=partial(env.trace, node_id),
    )


class InteractionRunner:
    """Runs the directives of one file in order against one environment."""

    def __init__(self) -> None:
        self.env = Environment()

    def run(self, directive: Directive) -> str:
        """Returns the directive's actual output. Raises MalformedFile for invalid arguments."""
        output = self.env.output
        output.take()
        try:
            handler = COMMANDS.get(directive.command)
            if handler is None:
                raise CommandFailed("unknown command")
            handler(self.env, directive)
        except RaftError as error:
            return output.take() + ERRORS[type(error)]
        except CommandFailed as error:
            return output.take() + str(error)
        return output.take() or "ok"


# Commands that request an action from a node


def on_campaign(env: Environment, directive: Directive) -> None:
    first_node(env, directive).core.campaign()


def on_propose(env: Environment, directive: Directive) -> None:
    # Uses the word as written, because the quotes of `propose 1 "x"` are part of the data.
    if len(directive.arguments) != 2:
        raise directive.malformed("needs a node id and the data")
    first_node(env, directive).core.propose(directive.arguments[1].word.encode())


def on_propose_conf_change(env: Environment, directive: Directive) -> None:
    change = parse_change(directive)
    first_node(env, directive).core.propose_change(change, directive.flag("v1"))


def on_tick_election(env: Environment, directive: Directive) -> None:
    _tick(first_node(env, directive), ELECTION_TIMEOUT_TICKS)


def on_tick_heartbeat(env: Environment, directive: Directive) -> None:
    _tick(first_node(env, directive), HEARTBEAT_TICKS)


def _tick(node: Node, count: int) -> None:
    for _ in range(count):
        node.core.tick()


def on_set_randomized_election_timeout(env: Environment, directive: Directive) -> None:
    ticks = directive.number("timeout", 0)
    if ticks <= 0:
        raise directive.malformed("needs a timeout")
    first_node(env, directive).core.raft.randomized_election_timeout = ticks


def _ignoring_refusals(action: Callable[[], None]) -> None:
    try:
        action()
    except RaftError:
        return


def on_transfer_leadership(env: Environment, directive: Directive) -> None:
    source, target = directive.number("from", 0), directive.number("to", 0)
    core = find_node(env, directive, source).core
    _ignoring_refusals(lambda: core.transfer_leadership(target))


def on_forget_leader(env: Environment, directive: Directive) -> None:
    _ignoring_refusals(lambda: first_node(env, directive).core.step(ForgetLeader()))


def on_report_unreachable(env: Environment, directive: Directive) -> None:
    core, peer = first_node(env, directive).core, second_number(directive)
    _ignoring_refusals(lambda: core.report_unreachable(peer))


def on_send_snapshot(env: Environment, directive: Directive) -> None:
    source, target = first_node(env, directive), second_number(directive)
    message = InstallSnapshot(
        sender=source.id,
        to=target,
        term=source.core.term,
        snapshot=source.storage.snapshot(),
    )
    env.messages.append(message)
    env.output.write(describe_message(message))


# Commands that inspect nodes or control the output


def on_log_level(env: Environment, directive: Directive) -> None:
    words = directive.positional()
    if len(words) != 1:
        raise directive.malformed("needs a level")
    env.output.level = level_named(words[0])


def on_raft_log(env: Environment, directive: Directive) -> None:
    storage = first_node(env, directive).storage
    first, last = storage.first_index(), storage.last_index()
    if last < first:
        env.output.write(f"log is empty: first index={first}, last index={last}")
        return
    for entry in storage.entries(first, last + 1, NO_LIMIT):
        env.output.write(describe_entry(entry) + "\n")


def on_raft_state(env: Environment, directive: Directive) -> None:
    for node in env.nodes:
        raft = node.core.raft
        votes = node.id in raft.configuration.all_voters
        env.output.write(
            f"{node.id}: {ROLE_NAMES[raft.role]} ({'Voter' if votes else 'Non-Voter'}) "
            f"Term:{raft.term} Lead:{raft.leader_id}\n"
        )


def on_status(env: Environment, directive: Directive) -> None:
    raft = first_node(env, directive).core.raft
    for node_id, progress in raft.tracker.progress.items() if raft.role is RaftRole.LEADER else ():
        env.output.write(f"{node_id}: {describe_progress(progress)}\n")


def on_compact(env: Environment, directive: Directive) -> None:
    try:
        first_node(env, directive).storage.compact(second_number(directive))
    except LogCompacted:
        raise CommandFailed("requested index is unavailable due to compaction") from None
    on_raft_log(env, directive)


def on_breakpoint(env: Environment, directive: Directive) -> None:
    """Does nothing. Set a breakpoint of the debugger here."""


COMMANDS: dict[str, Callable[[Environment, Directive], None]] = {
    "add-nodes": on_add_nodes,
    "campaign": on_campaign,
    "propose": on_propose,
    "propose-conf-change": on_propose_conf_change,
    "process-ready": on_process_ready,
    "deliver-msgs": on_deliver_msgs,
    "stabilize": on_stabilize,
    "process-append-thread": on_process_append_thread,
    "process-apply-thread": on_process_apply_thread,
    "tick-election": on_tick_election,
    "tick-heartbeat": on_tick_heartbeat,
    "set-randomized-election-timeout": on_set_randomized_election_timeout,
    "log-level": on_log_level,
    "raft-log": on_raft_log,
    "raft-state": on_raft_state,
    "status": on_status,
    "compact": on_compact,
    "transfer-leadership": on_transfer_leadership,
    "forget-leader": on_forget_leader,
    "send-snapshot": on_send_snapshot,
    "report-unreachable": on_report_unreachable,
    "_breakpoint": on_breakpoint,
}
