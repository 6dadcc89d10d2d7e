"""Registers a node with the cluster: sends its identity and its addresses to the leader.

A node registers at each start, and again if it has had no leader for some time. An empty node first
requests a member ID in the same way (enrollment.py). The registration has its own thread, because
the node must also receive messages while it waits. The thread reports to the loop only through
`report`. It also sends the probes of split_brain_guard.py.

The thread sends requests like a client and follows redirects, until the leader has accepted the
node or refused it permanently. Any process may listen at a former address of the cluster, so the
replies are not trusted.
"""

import errno
import threading
import time
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from enum import Enum, auto
from itertools import islice
from typing import TypeAlias

import zmq
from msgspec import Struct

from metastore.node import logs
from metastore.node.membership.enrollment import Enrolled
from metastore.node.membership.registration_request import (
    EnrollmentRequest,
    NotAccepted,
    PermanentRefusal,
    Registered,
    RegistrationRequest,
    decode_probe_reply_or_none,
    encode_change,
    shortened,
)
from metastore.node.storage.identity import (
    JoinRefused,
)
from metastore.node.wake_queue import WakeQueue
from metastore.transport.addresses import address_for_client
from metastore.transport.encryption.curve_keys import CurveClient
from metastore.transport.errors import BadAddress
from metastore.transport.limits import HANDSHAKE_SLOW_S
from metastore.transport.peers.peer_header import BootstrapId
from metastore.transport.protocol.envelope import Error, ErrorCode, Results, Welcome
from metastore.transport.protocol.member_ops import (
    Probe,
    ProbeReply,
)
from metastore.transport.request_client import HandshakeEvent, RequestClient, connect_to_node
from metastore.transport.sockets import Context

BACKOFF_S = 0.025  # the delay after the first round of attempts; doubles with each round
BACKOFF_S_MAX = 1.0
ENROLLMENT_BACKOFF_S_MAX = 0.1  # short, because this backoff delays the start of a new cluster
TIMEOUT_S = 0.25  # how long to wait for a reply to Hello in the first round; doubles each round
TIMEOUT_S_MAX = 2.0
DECISION_S_MAX = 3.0  # how long to wait for the leader to commit the registration
PROBE_S = 1.0  # how long to wait for one address to reply to a probe
# Failures other than a refused key are not logged for this long, while members start and elect a
# leader.
QUIET_S = 5.0
ADDRESSES_MAX = 64  # maximum number of addresses to try per round, or to remember from replies
REASONS_MAX = 16  # maximum number of distinct failure reasons logged per registration
CLOSE_S = 2.0

NO_NODE_REPLIES = "no node is reachable"
KEY_REFUSED = "this node's key was refused"
HANDSHAKE_FAILS = "the handshake failed"
_ADVICE = {
    NO_NODE_REPLIES: "check that the nodes are running and that the addresses are correct",
    HANDSHAKE_FAILS: "check that all nodes have the same secret_file",
    KEY_REFUSED: "copy the secret file of a running node to this one",
}
NEW_DIRECTORY = (
    "this data_dir is empty or was restored. A new cluster waits until all of its members are "
    "running. If a majority has lost its data, see docs/operations/runbooks/lost-quorum.md. If "
    "the data is in another directory, correct data_dir"
)
ONLY_FOREIGN = (
    "no node of this cluster is reachable; correct the join setting, or correct cluster_id and "
    "use a new data_dir"
)

# Errors from a node of another cluster, which do not concern this cluster.
_FOREIGN = (ErrorCode.WRONG_CLUSTER, ErrorCode.WRONG_VERSION)


class RoundFailed(Struct, frozen=True):
    """Reports that every known address was asked once more, without success."""

    reasons: str


class Probed(Struct, frozen=True):
    """The replies to a probe, by client address. Addresses that stayed silent are missing."""

    probe: Probe
    answers: Mapping[str, ProbeReply]


FinalOutcome: TypeAlias = Registered | Enrolled | PermanentRefusal
type Report = FinalOutcome | RoundFailed | Probed


class _Redirect(Struct, frozen=True):
    """A redirect to the leader. `address` is "" if the address of the leader is not known."""

    address: str
    reason: str


class _OwnAddress:
    """This node itself listens at the address, so the reply contains no new information."""


type Retryable = _Redirect | NotAccepted | _OwnAddress
type AddressResult = FinalOutcome | Retryable


class _Task(Enum):
    WORK = auto()
    STOP = auto()


class _Stopped(Exception):
    """Ends the current work of the thread because `close` was called."""


class Registrar:
    """Only the loop's thread may call `ask`, `probe` and `close`. The registrar's own thread
    calls the functions that it was given.

    `addresses` and `curves` are called before each round. `report` gets one final
    report per registration, and RoundFailed before that. `died` is called if an error ends
    the thread."""

    def __init__(
        self,
        context: Context,
        cluster_id: int,
        registration: RegistrationRequest,
        addresses: Callable[[], Sequence[str]],
        report: Callable[[Report], None],
        died: Callable[[BaseException], None],
        *,
        curves: Callable[[], Sequence[CurveClient]] | None = None,
    ) -> None:
        """`registration` contains the directory_id of this node, and the addresses that other nodes
        must use.

        `curves` returns one client configuration for each key that a node may have. `curves` is
        None if nothing is encrypted."""
        self._context = context
        self._cluster_id = cluster_id
        self._registration = registration
        self._addresses = addresses
        self._report = report
        self._died = died
        self._curves = curves
        self._request = b""
        self._must_register = False
        self._probes: deque[tuple[Probe, Sequence[str]]] = deque()
        self._was_member = False
        self._clients: dict[int, str] = {}  # node ID -> client address, from Welcome replies
        self._leader_id = 0
        # The CURVE keys of the last successful handshake, which are tried first next time.
        self._accepted_curve: CurveClient | None = None
        self._logged_reasons: set[str] = set()
        self._log = logs.get_logger(node_id=registration.logged_id)
        self._inbox: WakeQueue[_Task] = WakeQueue()
        self._thread = threading.Thread(target=self._run, name="registration", daemon=True)

    def ask(self, bootstrap: BootstrapId | None = None, voter_index: int = 0) -> None:
        """Starts a registration. A registration that is already running continues with the new
        arguments, which are fields of JoinRequest. `bootstrap` is None if the node is not enrolled
        yet."""
        self._request = self._registration.encode(bootstrap, voter_index)
        # The seal comes with the first registration.
        self._was_member = bootstrap is not None and bool(bootstrap.seal)
        self._leader_id = 0  # forget the previous leader, so that it is not tried first
        self._must_register = True
        self._wake()

    def probe(self, probe: Probe, addresses: Sequence[str]) -> None:
        """Sends the probe once to each of these client addresses, and reports Probed."""
        self._probes.append((probe, addresses))
        self._wake()

    def _wake(self) -> None:
        self._inbox.put(_Task.WORK)
        if self._thread.ident is None:
            self._thread.start()

    def close(self) -> None:
        """Stops the thread and closes its sockets, even if the thread is waiting. Can be called
        twice."""
        self._inbox.put(_Task.STOP)
        if self._thread.ident is not None:
            self._thread.join(CLOSE_S)
        if not self._thread.is_alive():
            self._inbox.close()

    def _run(self) -> None:
        try:
            while True:
                if self._must_register:
                    outcome = self._register()
                    self._must_register = False
                    self._report(outcome)
                elif self._probes:
                    self._send_probe()
                else:
                    self._sleep(None)
        except _Stopped:
            return
        except BaseException as error:  # report any crash, or the node could wait forever
            self._died(error)

    def _register(self) -> FinalOutcome:
        self._logged_reasons.clear()
        backoff_s, timeout_s, began_s = BACKOFF_S, TIMEOUT_S, time.monotonic()
        is_enrollment = isinstance(self._registration, EnrollmentRequest)
        backoff_s_max = ENROLLMENT_BACKOFF_S_MAX if is_enrollment else BACKOFF_S_MAX
        while True:
            outcome = self._round(timeout_s)
            if not isinstance(outcome, RoundFailed):
                return outcome
            self._report(outcome)
            # A registration can wait for a leader without end, but a short one has precedence.
            if self._probes and backoff_s == backoff_s_max:
                self._send_probe()
            if time.monotonic() - began_s >= QUIET_S or KEY_REFUSED in outcome.reasons:
                self._log_reason(outcome.reasons)
            self._sleep(backoff_s)
            backoff_s = min(2 * backoff_s, backoff_s_max)
            timeout_s = min(2 * timeout_s, TIMEOUT_S_MAX)

    def _send_probe(self) -> None:
        probe, addresses = self._probes.popleft()
        request = encode_change(probe)
        answers = {at: one for at in addresses if (one := self._answer_or_none(at, request))}
        self._report(Probed(probe, answers))

    def _answer_or_none(self, address: str, request: bytes) -> ProbeReply | None:
        for curve in self._ordered_curves():
            with (
                suppress(BadAddress, zmq.ZMQError),
                connect_to_node(self._context, address, curve, self._poll) as client,
            ):
                if isinstance(reply := client.request(request, PROBE_S), Results):
                    return decode_probe_reply_or_none(reply.results)
        return None

    def _round(self, timeout_s: float) -> FinalOutcome | RoundFailed:
        """Asks each address once and follows redirects."""
        queue = deque(self._candidates())
        outcomes: dict[str, Retryable] = {}
        while queue and len(outcomes) < ADDRESSES_MAX:
            address = queue.popleft()
            if address in outcomes:
                continue
            outcome = self._try_address(address, timeout_s)
            if isinstance(outcome, FinalOutcome):
                return outcome
            outcomes[address] = outcome
            if isinstance(outcome, _Redirect) and outcome.address:
                queue.appendleft(outcome.address)
        return _conclude_round(outcomes, was_member=self._was_member)

    def _candidates(self) -> list[str]:
        """Returns the addresses to ask, without duplicates. If the leader is known, its address is
        the first."""
        leader = self._clients.get(self._leader_id, "")
        addresses = [leader, *self._addresses(), *self._clients.values()]
        return [address for address in dict.fromkeys(addresses) if address]

    def _try_address(self, address: str, timeout_s: float) -> AddressResult:
        reason = NO_NODE_REPLIES
        for curve in self._ordered_curves():
            try:
                with connect_to_node(self._context, address, curve, self._poll) as client:
                    started_s = time.monotonic()
                    greeting = client.greet(self._cluster_id, timeout_s)
                    if greeting is None:
                        if time.monotonic() - started_s < HANDSHAKE_SLOW_S:
                            reason = _failure_or_none(client.handshake_event()) or reason
                        continue  # the node may use another secret, so try the next key
                    self._accepted_curve = curve
                    if isinstance(greeting, Error):
                        return self._on_error(greeting)
                    return self._on_welcome(greeting, client)
            except BadAddress:
                return NotAccepted("the address is not valid")
            except zmq.ZMQError as error:  # usually because the process is out of file descriptors
                return NotAccepted(f"this node cannot open a connection ({error.strerror})")
        return NotAccepted(reason)

    def _ordered_curves(self) -> list[CurveClient | None]:
        if self._curves is None:
            return [None]
        curves: list[CurveClient | None] = list(self._curves())
        return sorted(curves, key=lambda curve: curve != self._accepted_curve)

    def _on_welcome(self, welcome: Welcome, client: RequestClient) -> AddressResult:
        if welcome.cluster_id != self._cluster_id:
            return NotAccepted(f"the node belongs to cluster {welcome.cluster_id}", is_foreign=True)
        known = {m.node_id: m.client for m in welcome.members[:ADDRESSES_MAX] if m.client}
        # A node without a leader may know few members, so keep the addresses from earlier replies.
        if not welcome.leader_id:
            known = dict(islice((self._clients | known).items(), ADDRESSES_MAX))
        self._clients = known
        self._leader_id = welcome.leader_id
        if welcome.leader_id not in (0, welcome.node_id) and welcome.leader_id in self._clients:
            return self._redirect(welcome.leader_id)
        is_own = self._registration.own.node_id == welcome.node_id != welcome.leader_id
        if is_own and not isinstance(self._registration, EnrollmentRequest):
            return _OwnAddress()
        answer = client.request(self._request, DECISION_S_MAX)
        if answer is None:
            return NotAccepted("it did not reply to the registration")
        if isinstance(answer, Error):
            return self._on_error(answer)
        return self._registration.interpret(answer.results)

    def _on_error(self, error: Error) -> AddressResult:
        if error.code == ErrorCode.NOT_LEADER:
            return self._redirect(error.leader_id)
        text = shortened(error.message or error.code)
        if error.code == ErrorCode.INVALID:
            return PermanentRefusal(JoinRefused(text))
        return NotAccepted(text, is_foreign=error.code in _FOREIGN)

    def _redirect(self, leader_id: int) -> AddressResult:
        self._leader_id = leader_id
        reason = f"node {leader_id} is the leader" if leader_id else "there is no leader"
        return _Redirect(self._clients.get(leader_id, ""), reason)

    def _log_reason(self, reason: str) -> None:
        if reason not in self._logged_reasons and len(self._logged_reasons) < REASONS_MAX:
            self._logged_reasons.add(reason)
            texts = [text for cause, text in _ADVICE.items() if cause in reason]
            advice = "; ".join(texts if self._was_member else [*texts, NEW_DIRECTORY])
            fields = {"advice": advice} if advice else {}
            self._log.warning("waiting to register with the cluster", reason=reason, **fields)

    def _sleep(self, seconds: float | None) -> None:
        """Waits for some seconds, or until there is a task if `seconds` is None. Raises
        _Stopped."""
        self._poll(zmq.Poller(), seconds)

    def _poll(self, poller: zmq.Poller, seconds: float | None) -> bool:
        """Returns whether a socket became ready in time. A new task ends the wait only if there is
        no time limit. Raises _Stopped."""
        deadline_s = None if seconds is None else time.monotonic() + seconds
        inbox = self._inbox.fileno()
        poller.register(inbox, zmq.POLLIN)
        while True:
            left_s = None if deadline_s is None else deadline_s - time.monotonic()
            ready = dict(poller.poll(None if left_s is None else max(0, int(left_s * 1000) + 1)))
            if ready.pop(inbox, 0):
                tasks = self._inbox.drain()
                if _Task.STOP in tasks:
                    raise _Stopped
                if left_s is None and tasks:
                    return False
            if ready:
                return True
            if left_s is not None and left_s <= 0:
                return False


def _failure_or_none(found: HandshakeEvent | None) -> str | None:
    """Returns why a handshake has failed, or None if it has only taken too long."""
    is_late = found == (zmq.EVENT_HANDSHAKE_FAILED_NO_DETAIL, errno.EAGAIN)
    if found is None or found.event == zmq.EVENT_DISCONNECTED or is_late:
        return None
    return KEY_REFUSED if found.event == zmq.EVENT_HANDSHAKE_FAILED_AUTH else HANDSHAKE_FAILS


def _conclude_round(
    outcomes: Mapping[str, Retryable], *, was_member: bool
) -> RoundFailed | PermanentRefusal:
    """Decides whether the node tries again after a round in which no address accepted it."""
    answers = {address: o for address, o in outcomes.items() if not isinstance(o, _OwnAddress)}
    reasons = _summary({address: outcome.reason for address, outcome in answers.items()})
    # A former address of this cluster may belong to another cluster now, so a single foreign
    # answer is ignored.
    if answers and all(_is_foreign(outcome, outcomes) for outcome in answers.values()):
        for outcome in reversed(answers.values()):
            if isinstance(outcome, NotAccepted) and outcome.other_bootstrap is not None:
                return PermanentRefusal(outcome.other_bootstrap)
        # The settings of a node that was never registered are wrong. A member continues. Its
        # cluster may have left all addresses that the node knows.
        if not was_member:
            return PermanentRefusal(JoinRefused(f"{ONLY_FOREIGN} (replies: {reasons})"))
    return RoundFailed(reasons)


def _is_foreign(outcome: Retryable, outcomes: Mapping[str, Retryable]) -> bool:
    """Returns whether the reply came from another cluster, or from a node that follows a foreign
    leader."""
    if isinstance(outcome, _Redirect):
        outcome = outcomes.get(outcome.address, outcome)
    return isinstance(outcome, NotAccepted) and outcome.is_foreign


def _summary(reasons: Mapping[str, str]) -> str:
    """Returns each reason with its addresses, for example "no node answers at A, B; no node leads
    at C"."""
    if not reasons:
        return "this node is not the leader yet, and there are no other members"
    by_reason: dict[str, list[str]] = {}
    for address, reason in reasons.items():
        by_reason.setdefault(reason, []).append(address_for_client(address) or address)
    groups = (f"{reason} at {', '.join(addresses)}" for reason, addresses in by_reason.items())
    return "; ".join(groups)
