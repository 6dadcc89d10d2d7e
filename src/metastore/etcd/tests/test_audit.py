"""Strangers cannot flood the log of a gateway."""

import pytest

from metastore.etcd.audit import LINES_MAX, PERIOD_S, Refusals
from metastore.etcd.calls import ApiError, AuthError, Caller, Status

DENIED = AuthError(Status.PERMISSION_DENIED, "denied", "ann")


def test_refusals_are_logged_at_a_limited_rate_and_the_others_are_counted(
    caplog: pytest.LogCaptureFixture,
) -> None:
    now_s = 0.0
    refusals = Refusals(lambda: now_s)
    refusals.log(ApiError(Status.UNAVAILABLE, "no leader"), Caller(), "Put")
    for port in range(5):
        refusals.log(DENIED, Caller(address=f"a:{port}"), "Put")
    assert [vars(one)["address"] for one in caplog.records] == ["a:0"]
    for host in range(100):
        refusals.log(DENIED, Caller(address=f"{host}:1"), "Put")
    assert len(caplog.records) == LINES_MAX
    now_s += PERIOD_S
    refusals.log(DENIED, Caller(address="a:9"), "Put")
    assert len(caplog.records) + sum(vars(one).get("omitted", 0) for one in caplog.records) == 106
