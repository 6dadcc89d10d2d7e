"""Lets Prometheus evaluate the alert rules on series that the test makes up."""

import json
import re
import shutil
import subprocess
from pathlib import Path
from typing import Any

import pytest

RULES = Path(__file__).resolve().parents[2] / "deploy" / "monitoring" / "alerts.yml"
DASHBOARD = RULES.with_name("dashboard.json")
PAGE = RULES.parents[2] / "docs" / "operations" / "metrics.md"
UP = {("up", node, ""): "1x300" for node in "abc"}
STALLED = 'rule="stalled",severity="error",nodes="2,3"'
NO_LEADER = 'rule="no_leader",severity="error",nodes="2,3"'
type Series = dict[tuple[str, str, str], str]  # values by metric, instance and further labels


def available(*values: int) -> Series:
    pairs = zip("abc", values, strict=True)
    return {("metastore_available", node, ""): f"{value}x300" for node, value in pairs}


def failing_jobs(*values: int) -> Series:
    pairs, name = zip("abc", values, strict=True), "metastore_activity_findings"
    return {(name, node, 'rule="job_failing"'): f"{value}x300" for node, value in pairs}


def backlog(*ages_s: int) -> Series:
    pairs, name = zip("abc", ages_s, strict=True), "metastore_queue_oldest_ready_age_seconds"
    return {(name, node, 'queue="mails"'): f"{age_s}x300" for node, age_s in pairs}


def found(node: str, *findings: str) -> Series:
    """Each finding is a rule and its nodes, such as "no_fault_tolerance 1,3"."""
    labels = ('rule="{}",severity="warning",nodes="{}"'.format(*one.split()) for one in findings)
    return {("metastore_finding", node, one): "1x300" for one in labels}


def elections(count: int) -> Series:
    name = "etcd_server_leader_changes_seen_total"
    return {(name, node, ""): f"1x20 {1 + count}x20" for node in "abc"}


LED = UP | available(1, 1, 1) | {("etcd_server_is_leader", "a", ""): "1x300"}
# What the other nodes report if node 2, the instance b, does not answer them.
WITHOUT_B = (
    LED | found("a", "member_missing 2", "no_fault_tolerance 1,3") | found("c", "link_broken 2,3")
)
BACKLOG_FINDING = {("metastore_activity_findings", "a", 'rule="queue_backlog"'): "1x300"}
NO_HEADROOM = "MetaStoreNeedsAttention 1,3"

# The series, the time between their values, the time of the check, and the alerts that fire, each
# with the nodes that it names.
CASES: list[tuple[Series, str, str, list[str]]] = [
    (UP | available(1, 1, 1), "15s", "30m", []),
    (
        UP
        | available(0, 0, 0)
        | {("metastore_finding", "a", finding): "1x300" for finding in (STALLED, NO_LEADER)},
        "15s",
        "15s",
        ["MetaStoreUnavailable"],
    ),
    (
        UP | available(0, 1, 1) | {("metastore_finding", "a", STALLED): "1x300"},
        "15s",
        "3m",
        ["MetaStoreNeedsAttention 2,3"],
    ),
    (
        WITHOUT_B | found("b", "member_missing 1", "member_missing 3", "no_leader 1,3"),
        "15s",
        "3m",
        ["MetaStoreNeedsAttention 2", NO_HEADROOM],
    ),
    (WITHOUT_B | {("up", "b", ""): "0x300"}, "15s", "3m", ["MetaStoreNodeDown", NO_HEADROOM]),
    (
        WITHOUT_B | found("b", "loop_hangs 2"),
        "15s",
        "3m",
        ["MetaStoreNeedsAttention 2", NO_HEADROOM],
    ),
    (LED | found("c", "link_broken 2,3"), "15s", "3m", ["MetaStoreNeedsAttention 2,3"]),
    (UP | elections(3), "1m", "30m", []),
    (UP | elections(4), "1m", "30m", ["MetaStoreManyElections"]),
    (UP | {("process_start_time_seconds", "a", ""): "1x9 2 3 4x30"}, "1m", "30m", []),
    (
        UP | {("process_start_time_seconds", "a", ""): "1x9 2 3 4 5x30"},
        "1m",
        "30m",
        ["MetaStoreManyRestarts"],
    ),
    (dict.fromkeys(UP, "1x10 stale"), "15s", "4m", ["MetaStoreJobVanished"]),
    (UP | failing_jobs(1, 1, 2), "15s", "6m", ["MetaStoreJobsNeedAttention"]),
    (UP | failing_jobs(0, 0, 1), "15s", "6m", []),
    (UP | backlog(990, 1000, 1010) | BACKLOG_FINDING, "15s", "6m", ["MetaStoreQueueBacklog"]),
    (UP | backlog(0, 0, 1000), "15s", "6m", []),
    (UP | BACKLOG_FINDING, "15s", "6m", ["MetaStoreJobsNeedAttention"]),
    (
        UP | backlog(700, 700, 700) | failing_jobs(1, 1, 1),
        "15s",
        "6m",
        ["MetaStoreQueueBacklog", "MetaStoreJobsNeedAttention"],
    ),
    ({}, "15s", "1m", ["MetaStoreJobVanished"]),
    (UP | {("metastore_backups_total", "a", ""): "1x300"}, "5m", "25h", ["MetaStoreNoBackup"]),
    (UP | {("metastore_backups_total", "a", ""): "1x100 2x200"}, "5m", "25h", []),
    (
        UP | {("metastore_certificate_expiry_timestamp_seconds", "a", ""): "86400x300"},
        "15s",
        "1m",
        ["MetaStoreCertificateEnds"],
    ),
]


def inputs_of(series: Series) -> list[dict[str, str]]:
    return [
        {"series": f'{name}{{job="metastore",instance="{node}",{labels}}}', "values": values}
        for (name, node, labels), values in series.items()
    ]


def write_case(file: Path, series: Series, interval: str, time: str, alerts: list[str]) -> Path:
    expected = (alert.partition(" ") for alert in alerts)
    labels = (
        f'alertname="{name}"' + f',nodes="{nodes}"' * bool(nodes) for name, _, nodes in expected
    )
    check = {
        "expr": 'count by (alertname, nodes) (ALERTS{alertstate="firing"})',
        "eval_time": time,
        "exp_samples": [{"labels": f"{{{one}}}", "value": 1} for one in labels],
    }
    test = {"interval": interval, "input_series": inputs_of(series), "promql_expr_test": [check]}
    file.write_text(
        json.dumps({"rule_files": [str(RULES)], "evaluation_interval": interval, "tests": [test]})
    )
    return file


@pytest.mark.skipif(shutil.which("promtool") is None, reason="promtool is not installed")
def test_exactly_the_expected_alerts_fire(tmp_path: Path) -> None:
    files = [write_case(tmp_path / f"{number}.yml", *case) for number, case in enumerate(CASES)]
    check_with_promtool(files)


@pytest.mark.skipif(shutil.which("promtool") is None, reason="promtool is not installed")
def test_the_documented_autoscaler_query_tells_empty_from_unknown(tmp_path: Path) -> None:
    query = PAGE.read_text().partition("```promql\n")[2].partition("```")[0]
    counted = {("metastore_queues_omitted", node, ""): "0" for node in "abc"}
    messages = {
        ("metastore_queue_messages", node, f'queue="celery",state="{state}"'): count
        for node in "abc"
        for state, count in (("ready", "5"), ("taken", "2"), ("dead", "100"))
    }
    crowded = dict.fromkeys(counted, "1")
    cases = [(counted | messages, [7]), (counted, [0]), (crowded, []), (UP, [])]
    check_query(tmp_path, query, cases)


@pytest.mark.skipif(shutil.which("promtool") is None, reason="promtool is not installed")
def test_the_dashboard_shows_a_problem_if_no_node_responds(tmp_path: Path) -> None:
    query = stat_panels()["Problems"]["targets"][0]["expr"].replace("$job", "metastore")
    down = dict.fromkeys(UP, "0")
    folder = down | {("up", "a", ""): "1"}  # only one of a folder's containers runs the node
    cases = [(UP, [0]), (folder, [0]), (WITHOUT_B, [3]), (down, [1]), ({}, [1])]
    check_query(tmp_path, query, cases)


def test_no_panel_is_green_without_current_data() -> None:
    for title, panel in stat_panels().items():
        # A range query would keep showing the last value from before an outage.
        assert all(target["instant"] for target in panel["targets"]), title
        # Grafana shows "No data" in the colour of the first step.
        assert panel["fieldConfig"]["defaults"]["thresholds"]["steps"][0]["color"] == "gray", title


def test_the_pages_that_the_alerts_name_exist() -> None:
    pages = re.findall(r"docs/\S+\.md", RULES.read_text())
    assert "docs/operations/runbooks/lost-quorum.md" in pages
    assert [page for page in pages if not (RULES.parents[2] / page).exists()] == []


def stat_panels() -> dict[str, Any]:
    panels = json.loads(DASHBOARD.read_text())["panels"]
    return {panel["title"]: panel for panel in panels if panel["type"] == "stat"}


def check_query(tmp_path: Path, query: str, cases: list[tuple[Series, list[int]]]) -> None:
    """Each case has the input series, and the values that the query must return for them."""
    tests = [
        {
            "interval": "15s",
            "input_series": inputs_of(series),
            "promql_expr_test": [
                {"expr": query, "exp_samples": [{"labels": "{}", "value": one} for one in values]}
            ],
        }
        for series, values in cases
    ]
    (tmp_path / "query.yml").write_text(json.dumps({"tests": tests}))
    check_with_promtool([tmp_path / "query.yml"])


def check_with_promtool(files: list[Path]) -> None:
    command: list[str | Path] = ["promtool", "test", "rules", *files]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60)
    assert done.returncode == 0, done.stdout + done.stderr
