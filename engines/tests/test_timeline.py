"""The first revision of a new timeline."""

import pytest

from metastore.engines.tests.auth_machine import guarded, revision_of
from metastore.engines.timeline import Timeline
from metastore.transport.protocol.auth_ops import CredentialsGet, UserChangePassword
from metastore.transport.protocol.operations import NewTimeline
from metastore.transport.protocol.rules import BLIND_JUMP, TIME_US_MAX


@pytest.mark.parametrize(
    ("wall_ms", "keeps_revision", "first"),
    [
        (9, False, 9000),
        (9, True, 5000),
        (2, False, 5000 + BLIND_JUMP),
        (1 << 60, False, TIME_US_MAX),
    ],
    ids=["right clock", "snapshot of etcd", "clock behind", "clock far ahead"],
)
def test_a_new_timeline_never_goes_back(wall_ms: int, keeps_revision: bool, first: int) -> None:
    pending = Timeline(7, 4000, is_pending=True, keeps_revision=keeps_revision)
    begun, revision = pending.begin(wall_ms, 5000)
    assert (revision, begun.lineage, begun.is_pending) == (first, 7, False)
    assert begun.began_us > pending.began_us


@pytest.mark.parametrize("keeps_revision", [False, True])
def test_a_password_that_is_set_after_a_restore_is_newer_than_every_earlier_login(
    keeps_revision: bool,
) -> None:
    machine = guarded()
    last_of_old_timeline = revision_of(machine) + 100
    machine.state.timeline = Timeline(7, is_pending=True, keeps_revision=keeps_revision)
    machine.lead(NewTimeline(9))
    machine.reload()
    machine.run(UserChangePassword("root", b"new"))
    *_, password_revision, _ = machine.read(CredentialsGet("root"))
    assert revision_of(machine) == password_revision > last_of_old_timeline
