"""Applies the rules to the statuses of a cluster, or of one node. The module sends no requests."""

from collections.abc import Collection, Iterable, Mapping
from datetime import UTC, datetime
from enum import Enum
from typing import NamedTuple

from metastore.health import rules
from metastore.health.findings import ERROR, NOTE, WARNING, Finding, Severity
from metastore.health.statuses import Statuses, is_on
from metastore.transport.protocol.detailed_status import DetailedStatus, StatusOrError
from metastore.transport.protocol.operations import Alarm

SHOWN_MAX = 3  # maximum number of findings in the summary
NO_LEADER = "RAFT NO LEADER"  # the same text that etcd reports
ALL_ALARMS = tuple(alarm.name for alarm in Alarm)
_OF_ALARMS = (rules.store_full.__name__, rules.replicas_differ.__name__)


class Health(Enum):
    HEALTHY = "healthy"
    DEGRADED = "needs attention"  # clients are served, but an operator must act
    UNAVAILABLE = "unavailable"  # no client can write


class Verdict(NamedTuple):
    health: Health
    findings: tuple[Finding, ...]  # sorted with the most severe first
    summary: str  # one line, such as "needs attention: ..."

    @classmethod
    def of(cls, findings: Iterable[Finding], healthy_summary: str = "") -> Verdict:
        """Returns the verdict for these findings. `healthy_summary` is the summary if there are
        only notes."""
        found = tuple(sorted(findings, key=lambda one: list(Severity).index(one.severity)))
        worst = found[0].severity if found else NOTE
        health = {ERROR: Health.UNAVAILABLE, WARNING: Health.DEGRADED, NOTE: Health.HEALTHY}[worst]
        texts = [one.text for one in found if one.severity is not NOTE] or [healthy_summary]
        if len(texts) > SHOWN_MAX:
            texts[SHOWN_MAX:] = [f"{len(texts) - SHOWN_MAX} more"]
        return cls(health, found, f"{health.value}: {'; '.join(texts)}")

    def lines(self) -> list[str]:
        """Returns one line for each finding with its advice, and the summary as the last line."""
        return [*(f"* {finding}" for finding in self.findings), self.summary]


def evaluate(
    statuses: Mapping[int, StatusOrError],
    now: datetime | None = None,
    more: Iterable[Finding] = (),
    *,
    has_timeout_option: bool = True,
) -> Verdict:
    """Returns the verdict on the queried nodes, given their statuses by node id. `more` contains
    the caller's own findings. The advice names `--timeout` only with `has_timeout_option`."""
    cluster = Statuses(statuses, now or datetime.now(UTC), has_timeout_option=has_timeout_option)
    found = (one._replace(rule=rule.__name__) for rule in rules.RULES for one in rule(cluster))
    leader = max((status.leader_id for status in cluster.running.values()), default=0)
    count = len(cluster.members)
    members = "the only member is reachable" if count < 2 else f"all {count} members are reachable"
    if len(statuses) < count:
        members = f"only {len(statuses)} of {count} members were queried"
    return Verdict.of(
        [*found, *more], f"node {cluster.leader_id or leader} is the leader, {members}"
    )


def judge_node(status: DetailedStatus) -> Verdict:
    """Returns the verdict on one node. An error means that a write through this node fails."""
    return evaluate({status.node_id: status})


def why_unhealthy(
    status: DetailedStatus, excluded: Collection[str] = (), *, is_local: bool = False
) -> str:
    """Returns why a probe of this node fails, using etcd's wording where there is one, or "".

    `excluded` contains the names of alarms to ignore. With `is_local`, the result does not depend
    on other nodes. A probe that restarts nodes needs this, or it would stop the last ones that
    run."""
    for alarm in Alarm:
        if alarm.name not in excluded and is_on(alarm, status):
            return f"ALARM {alarm.name}"
    for finding in judge_node(status).findings:
        is_ignored = is_local and finding.rule != rules.loop_hangs.__name__
        if finding.severity is ERROR and finding.rule not in _OF_ALARMS and not is_ignored:
            return NO_LEADER if finding.rule == rules.no_leader.__name__ else finding.text
    return ""


def why_not_alive(status: DetailedStatus) -> str:
    """Returns why the node should be restarted, or "". Alarms are ignored, because a restart does
    not clear them."""
    return why_unhealthy(status, ALL_ALARMS, is_local=True)
