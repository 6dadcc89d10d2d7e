"""Checks a running cluster: its current problems, and what will trouble it soon."""

from collections.abc import Iterator
from datetime import UTC, datetime

import click

from metastore.client.cluster.certificates import served_ends
from metastore.client.cluster.cluster_health import Problem, open_gateways
from metastore.client.cluster.outlook import certificate_risk_or_none, risks
from metastore.client.command.cluster.cluster_view import ClusterView, limit_s, view_cluster
from metastore.client.command.doctor.findings import Finding, Severity
from metastore.transport.encryption.certificates import can_read_certificates

CERTIFICATE_S = 2.0  # seconds for a TLS handshake; the status sockets answer faster


def check_cluster(ctx: click.Context) -> tuple[str, list[Finding]]:
    """Returns what was checked, and the findings. The problems are those of `metastore status`."""
    view = view_cluster(ctx)
    found = [
        _finding(problem, Severity.ERROR if problem.stops_writes else Severity.WARNING)
        for problem in view.verdict.problems
    ]
    found += (_finding(risk) for risk in risks(view.answers, limit_s(ctx)))
    found += map(_finding, open_gateways(view.answers))
    found += _certificates(view)
    count = len(view.addresses)
    return f"the cluster with {count} member{'s' if count != 1 else ''}", found


def _finding(problem: Problem, severity: Severity = Severity.WARNING) -> Finding:
    return Finding(severity, problem.text, problem.advice)


def _certificates(view: ClusterView) -> Iterator[Finding]:
    urls = [
        url
        for answer in view.answers.values()
        for member in answer.get("members", ())
        for url in member.get("client_urls", "").split(",")
        if url.startswith("https://")
    ]
    if not urls:
        return
    if not can_read_certificates():
        text = "the certificates of the etcd gateways were not checked"
        yield Finding(Severity.NOTE, text, "run pip install 'metastore-raft[etcd]' here")
        return
    for url, end in served_ends(urls, CERTIFICATE_S).items():
        risk = certificate_risk_or_none(url, end, datetime.now(UTC))
        if risk is not None:
            yield _finding(risk)
