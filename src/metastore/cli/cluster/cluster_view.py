"""Requests the status of all members of a cluster, and judges it.

`metastore status` and `metastore doctor` show the result.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any

import click
import zmq

from metastore.cli.addresses import (
    find_endpoints,
    find_security,
    given_timeout,
    open_client,
    read_cluster_or_none,
)
from metastore.cli.exit_codes import ExitCode
from metastore.client.cluster.status_client import ANSWER_S, REFUSED_S, ask_statuses
from metastore.client.errors import Unavailable
from metastore.health.findings import ERROR, Finding
from metastore.health.verdict import Health, Verdict, judge

EXIT_CODES = {
    Health.HEALTHY: ExitCode.OK,
    Health.DEGRADED: ExitCode.FAILED,
    Health.UNAVAILABLE: ExitCode.UNAVAILABLE,
}


@dataclass(frozen=True, slots=True)
class ClusterView:
    """The status of a cluster at one time: the status addresses and the replies by node id, and the
    verdict. Both are empty if no node was found."""

    time: datetime
    addresses: dict[int, str]
    answers: dict[int, dict[str, Any]]
    verdict: Verdict


def view_cluster(ctx: click.Context, previous: ClusterView | None = None) -> ClusterView:
    """Requests the status of all members. With `previous`, the command asks at the addresses of
    that view, and does not search for the nodes again."""
    try:
        if previous is None or not previous.addresses:
            addresses, answers = _ask(ctx, _find_nodes(ctx))
        else:
            addresses, answers = _ask(ctx, previous.addresses)
    except Unavailable as error:
        advice = f"asked at {', '.join(find_endpoints(ctx))}"
        finding = Finding(ERROR, str(error), advice, rule="no_answer")
        return ClusterView(datetime.now(UTC), {}, {}, Verdict.of([finding]))
    now = datetime.now(UTC)
    return ClusterView(now, addresses, answers, judge(answers, now))


def limit_s(ctx: click.Context) -> float:
    """Returns for how many seconds to wait for the reply of a node."""
    return given_timeout(ctx) or ANSWER_S


def _find_nodes(ctx: click.Context) -> dict[int, str]:
    """Returns the status addresses by node id. Raises Unavailable if no node can be found."""
    cluster = read_cluster_or_none(ctx)
    if cluster is not None:
        return cluster.status
    with open_client(ctx) as client:
        nodes = client.admin.known_nodes(timeout_s=limit_s(ctx))
    return {node.node_id: node.status for node in nodes}


def _ask(
    ctx: click.Context, addresses: dict[int, str]
) -> tuple[dict[int, str], dict[int, dict[str, Any]]]:
    """Returns the status addresses and the replies by node id. Also asks the members that are
    missing in `addresses`."""

    def ask(places: Mapping[int, str]) -> dict[int, dict[str, Any]]:
        context: zmq.Context[Any] = zmq.Context.instance()
        security = find_security(ctx)
        refused_s = given_timeout(ctx) or REFUSED_S
        found = ask_statuses(context, places.values(), limit_s(ctx), security, refused_s=refused_s)
        return {node_id: found[address] for node_id, address in places.items()}

    answers = ask(addresses)
    members = _members(answers.values())
    if not members:
        return addresses, answers
    # A restored member has no address in the member list until it registers.
    members = {node_id: found or addresses.get(node_id, "") for node_id, found in members.items()}
    # A file or a node that lags behind may contain wrong members or addresses.
    corrected = {
        node_id: address
        for node_id, address in members.items()
        if addresses.get(node_id) != address and "error" in answers.get(node_id, {"error": {}})
    }
    addresses, answers = {**addresses, **corrected}, answers | ask(corrected)
    return (
        {node_id: addresses[node_id] for node_id in members},
        {node_id: answers[node_id] for node_id in members},
    )


def _members(answers: Iterable[dict[str, Any]]) -> dict[int, str]:
    """Returns the status addresses by node id, according to the node with the highest applied
    index."""
    newest = max(answers, key=lambda answer: int(answer.get("applied", -1)), default={})
    return {int(member["node_id"]): str(member["status"]) for member in newest.get("members", ())}
