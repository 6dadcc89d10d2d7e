"""Judges the health of a cluster from the answers of the status sockets of its nodes.

`metastore status` and scripts/zmq_status.py use this module. The module sends no requests, and the
caller passes the current time. Nodes of older releases send fewer fields. Only the fields that an
answer contains are judged.
"""

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from enum import Enum
from typing import Any

from metastore.client.cluster.status_client import ADD_ADDRESS, NOT_LET_IN
from metastore.transport.metrics.health import has_leader
from metastore.transport.peers.peer_handshake import Founding
from metastore.transport.protocol.schema import Alarm

Answer = Mapping[str, Any]

SHOWN_MAX = 3  # the maximum number of problems in the summary; `Verdict.lines` returns all
_NO_LEADER = "no leader is known"
# The alarm of a node whose id is also used by a newer process (node/monitoring/status_details.py).
_OUTDATED = "refuses this node: old incarnation; see the log of this node"
OLD_ENTRIES_MAX = 1_000  # a busy leader is always some entries behind


class Health(Enum):
    HEALTHY = "healthy"
    DEGRADED = "needs attention"  # clients are served, but an operator must act
    UNAVAILABLE = "unavailable"  # no client can write


@dataclass(frozen=True, slots=True)
class Problem:
    """One problem of the cluster. `advice` describes what to do, and may be empty. `stops_writes`
    is True if no client can write."""

    text: str
    advice: str = ""
    stops_writes: bool = False

    def __str__(self) -> str:
        return f"{self.text}; {self.advice}" if self.advice else self.text


@dataclass(frozen=True, slots=True)
class Verdict:
    """The health of a cluster. The problems that stop writes are first in `problems`."""

    health: Health
    problems: tuple[Problem, ...]
    summary: str  # one line that begins with the health

    def lines(self) -> list[str]:
        """Returns one line for each problem with its advice, and the summary as the last line."""
        return [*(f"* {problem}" for problem in self.problems), self.summary]


def judge(answers: Mapping[int, Answer], now: datetime) -> Verdict:
    """Returns the verdict. `answers` contains the answer of each member by node id. The answer of a
    node that did not answer is {"error": {"code": ..., "message": ...}}."""
    problems = tuple(sorted(_Examination(answers, now).problems(), key=_urgency))
    # The operator has chosen this, so it must not stop scripts that wait for a healthy cluster.
    warning = "".join(f"; {found.text}" for found in open_gateways(answers))
    if not problems:
        return Verdict(Health.HEALTHY, (), f"{Health.HEALTHY.value}: {_praise(answers)}{warning}")
    stops = any(problem.stops_writes for problem in problems)
    health = Health.UNAVAILABLE if stops else Health.DEGRADED
    texts = [problem.text for problem in problems[:SHOWN_MAX]]
    if len(problems) > SHOWN_MAX:
        texts.append(f"{len(problems) - SHOWN_MAX} more")
    return Verdict(health, problems, f"{health.value}: {'; '.join(texts)}{warning}")


def open_gateways(answers: Mapping[int, Answer]) -> Iterator[Problem]:
    """Yields a problem if a gateway serves anonymous callers although the cluster has a secret."""
    if ids := [str(node) for node, answer in sorted(answers.items()) if answer.get("open_gateway")]:
        yield Problem(
            f"insecure: the gateway of node {', '.join(ids)} serves callers without a credential",
            "give the clients tokens or certificates, and remove `etcd_insecure_anonymous`",
        )


def _urgency(problem: Problem) -> bool:
    return not problem.stops_writes


def _praise(answers: Mapping[int, Answer]) -> str:
    leader = next(answer["leader_id"] for answer in answers.values() if answer.get("leader_id"))
    count = max(len(answer.get("members", ())) for answer in answers.values())
    if len(answers) < count:
        return f"node {leader} leads; only {len(answers)} of {count} members were asked"
    members = "the only member answers" if count < 2 else f"all {count} members answer"
    configurations = [answer.get("configuration", {}) for answer in answers.values()]
    has_two_voters = any(len(found.get("voters", ())) == 2 for found in configurations)
    risk = "; with two voters, the loss of either stops the cluster" if has_two_voters else ""
    return f"node {leader} leads, {members}{risk}"


class _Examination:
    """Examines the answers once. If there is a leader, its answer decides, because a leader has the
    most information."""

    def __init__(self, answers: Mapping[int, Answer], now: datetime) -> None:
        self._answers = answers
        self._now = now
        self._good = {node: answer for node, answer in answers.items() if "error" not in answer}
        self._foreign_nodes = self._other_foundings()
        self._leading = {
            node_id: answer
            for node_id, answer in sorted(self._good.items())
            if answer.get("state") == "leader" and node_id not in self._foreign_nodes
        }
        leaders = self._leading.values()
        self._leader = max(leaders, key=lambda answer: int(answer["term"]), default=None)
        # A node that does not vote yet can name a leader that no longer runs.
        self._has_leader = bool(self._leading) or any(
            has_leader(answer) and self._state_of(node_id) != "joining"
            for node_id, answer in self._good.items()
        )
        self._silent_s = self._silence()

    def problems(self) -> Iterator[Problem]:
        if not self._good:
            yield Problem("no node answers", self._advice_without_answers(), stops_writes=True)
            return
        if not self._has_leader:
            yield self._no_leader()
        yield from self._several_clusters()
        for node_id, answer in sorted(self._answers.items()):
            if "error" in answer:
                yield self._missing(node_id, answer["error"])
            elif node_id in self._foreign_nodes:
                continue  # reported already; the leader refuses this node
            elif node_id in self._silent_s and self._leader is not None:
                yield Problem(
                    f"the leader does not hear node {node_id} {self._since(node_id)}",
                    "check the peer addresses and the network between them",
                )
            elif self._state_of(node_id) == "joining":
                yield Problem(
                    f"node {node_id} does not vote yet",
                    "stop no other node before it has received the data",
                )
            elif (count := self._entries_missing_since_start(answer)) > OLD_ENTRIES_MAX:
                yield Problem(
                    f"node {node_id} is catching up, and lacks {count} entries",
                    "wait until it has caught up before you stop another node",
                )
        for node_id in sorted(self._silent_s.keys() - self._answers.keys()):
            yield self._missing(node_id, {})  # the caller did not ask this member
        yield from self._old_entries()
        yield from self._alarms()
        yield from self._versions()
        yield from self._secret_files()

    def _entries_missing_since_start(self, answer: Answer) -> int:
        """Returns how far a follower is behind the leader, or 0 if it has caught up since its
        start. Under load, the answer of a ready follower only seems behind, because the nodes
        answer at different moments."""
        if self._leader is None or answer is self._leader or not answer.get("waits_for"):
            return 0
        return int(self._leader.get("commit", 0)) - int(answer.get("applied", 0))

    def _old_entries(self) -> Iterator[Problem]:
        """After a restart, a leader can serve requests only when it has applied its log."""
        leader = self._leader or {}
        count = int(leader.get("commit", 0)) - int(leader.get("applied", 0))
        if count > OLD_ENTRIES_MAX:
            text = f"the leader has not applied {count} entries of its log yet, and requests wait"
            yield Problem(text, "wait; this takes some seconds after a restart")

    def _other_foundings(self) -> dict[int, int]:
        """Returns the nodes whose log comes from another founding (bootstrap) than the logs of most
        nodes. Each value is the lowest id of a node with the common founding."""
        foundings = {
            node_id: Founding(*answer["founding"])
            for node_id, answer in sorted(self._good.items())
            if answer.get("founding")
        }
        # A founding without a seal can match several foundings that exclude each other.
        sealed = [node_id for node_id, founding in foundings.items() if founding.seal]
        candidates = sealed or [*foundings]
        if not candidates:
            return {}

        def matches_count(node_id: int) -> int:
            return sum(map(foundings[node_id].fits, foundings.values()))

        common = max(candidates, key=matches_count)
        return {
            node_id: common
            for node_id, founding in foundings.items()
            if not founding.fits(foundings[common])
        }

    def _several_clusters(self) -> Iterator[Problem]:
        for node_id, common in self._foreign_nodes.items():
            yield Problem(
                f"node {node_id} belongs to another founding of this cluster than node {common}",
                f"to keep the data of node {common}, start node {node_id} with an empty data_dir",
            )
        if len(self._leading) > 1:
            yield Problem(
                f"several nodes lead: {', '.join(map(str, self._leading))}",
                "ask again; if this lasts, check the peer addresses and the network between them",
            )

    def _silence(self) -> dict[int, float]:
        """Returns the seconds since the leader last received a message from each silent member. If
        there is no leader, the values come from the nodes that answer."""
        found: dict[int, float] = {}
        witnesses = self._good.values() if self._leader is None else [self._leader]
        for answer in witnesses:
            for entry in answer.get("silent", ()):
                node_id, silent_s = int(entry["node_id"]), float(entry["silent_s"])
                found[node_id] = max(silent_s, found.get(node_id, 0.0))
        return found

    def _advice_without_answers(self) -> str:
        errors = [answer["error"] for answer in self._answers.values()]
        without_reason = ("no_answer", "no_address")
        refused = (error["message"] for error in errors if error["code"] not in without_reason)
        return next(refused, "start them, or check the addresses")

    def _no_leader(self) -> Problem:
        leaderless_s = max(float(answer.get("leaderless_s", 0.0)) for answer in self._good.values())
        since = f" {self._ago(leaderless_s)}" if leaderless_s else ""
        advice = (
            "start the missing voters: a majority of them must run and reach each other; if their "
            "disks are lost for good, see `metastore recover`"
        )
        if all(answer.get("founding") == [] for answer in self._good.values()):
            advice = "no node that answers has data; a new cluster begins when all its members run"
        elif not self._silent_s and len(self._good) == len(self._answers):
            advice = (
                "ask again, because an election takes a moment; if this lasts, check the peer "
                "addresses and the network between the nodes"
            )
        return Problem(f"no node knows a leader{since}", advice, stops_writes=True)

    def _missing(self, node_id: int, error: Mapping[str, Any]) -> Problem:
        if self._state_of(node_id) == "awaited":
            advice = "start it, or remove it; if it runs, its log names the reason"
            return Problem(f"node {node_id} has not joined yet", advice)
        if error.get("code") == "no_address":
            return Problem(f"the address of node {node_id} is not known", ADD_ADDRESS)
        if error.get("code") == NOT_LET_IN:
            text = f"node {node_id} refuses this client, or has another key than expected"
            return Problem(text, str(error.get("message", "check the secret file or the token")))
        if node_id in self._silent_s:
            return Problem(
                f"node {node_id} is missing {self._since(node_id)}",
                "start it, also if its disk is lost; if it stops by itself, follow the "
                "advice in the last line of its log",
            )
        advice = str(error.get("message", ""))
        is_silent = error.get("code") == "no_answer"
        if is_silent and self._leader is not None and node_id in self._leader.get("alive", ()):
            advice += "; the leader has just heard it, so ask again, or with a longer --timeout"
        return Problem(f"node {node_id} does not answer", advice)

    def _state_of(self, node_id: int) -> str:
        for answer in self._good.values():
            for member in answer.get("members", ()):
                if member["node_id"] == node_id:
                    return str(member["state"])
        return ""

    def _alarms(self) -> Iterator[Problem]:
        """Yields each alarm once, even if several nodes report it."""
        raised: dict[str, list[int]] = {}
        for node_id, answer in sorted(self._good.items()):
            for sentence in answer.get("alarms", ()):
                raised.setdefault(sentence, []).append(node_id)
        fenced = {node_id for node_id, answer in self._good.items() if _is_fenced(answer)}
        duplicates = {
            node_id for node_id in self._good if any(map(_reports_twice(node_id), raised))
        }
        store_alarms: set[str] = set()
        for sentence, node_ids in raised.items():
            if sentence.startswith(_NO_LEADER) and not self._has_leader:
                continue  # reported already
            if any(sentence.startswith(f"node {node_id} is fenced") for node_id in fenced):
                continue  # the node reports this with the reason
            if sentence.endswith(_OUTDATED) and duplicates.intersection(node_ids):
                continue  # the other nodes report this with the reason
            text, _, advice = sentence.partition("; ")
            name = next((alarm.name for alarm in Alarm if sentence.startswith(alarm.name)), "")
            if name:
                # The texts of two nodes can contain different sizes and revisions, but report the
                # same alarm.
                if name not in store_alarms:
                    yield Problem(text, advice, stops_writes=True)
                store_alarms.add(name)
            else:
                prefix = "" if len(node_ids) > 1 else f"node {node_ids[0]}: "
                yield Problem(prefix + text, advice)

    def _secret_files(self) -> Iterator[Problem]:
        groups = list(self._nodes_by("secrets").values())
        if len(groups) > 1:
            nodes = " and ".join(f"node {', '.join(map(str, group))}" for group in groups)
            yield Problem(
                f"the secret files differ between {nodes}",
                "copy the newest one to every node",
            )

    def _nodes_by(self, name: str) -> dict[str, list[int]]:
        """Returns the ids of the nodes by the value of this field. Nodes without a value are left
        out."""
        found: dict[str, list[int]] = {}
        for node_id, answer in sorted(self._good.items()):
            if answer.get(name):
                found.setdefault(str(answer[name]), []).append(node_id)
        return found

    def _versions(self) -> Iterator[Problem]:
        by_version = self._nodes_by("version")
        if len(by_version) > 1:
            versions = ", ".join(
                f"{version} (node {', '.join(map(str, node_ids))})"
                for version, node_ids in sorted(by_version.items())
            )
            yield Problem(f"the nodes run different versions: {versions}", "finish the upgrade")

    def _since(self, node_id: int) -> str:
        return self._ago(self._silent_s[node_id])

    def _ago(self, seconds: float) -> str:
        since = (self._now - timedelta(seconds=seconds)).astimezone(UTC)
        return f"since {since:%Y-%m-%d %H:%M:%S} UTC ({duration(seconds)})"


def _reports_twice(node_id: int) -> Callable[[str], bool]:
    """Returns whether an alarm reports that two processes use this node id."""
    return lambda sentence: sentence.startswith(f"two processes use the id of node {node_id},")


def _is_fenced(answer: Answer) -> bool:
    return any(sentence.startswith("FENCED") for sentence in answer.get("alarms", ()))


def duration(seconds: float) -> str:
    """Returns the duration in its two largest units, for example "2 min 5 s"."""
    total_s = round(seconds)
    for unit_s, unit, rest_s, rest in (
        (86_400, "d", 3_600, "h"),
        (3_600, "h", 60, "min"),
        (60, "min", 1, "s"),
    ):
        if total_s >= unit_s:
            return f"{total_s // unit_s} {unit} {total_s % unit_s // rest_s} {rest}"
    return f"{total_s} s"
