"""Lifecycle seeds can be repeated, and they notice when one of our own rules is switched off."""

from collections.abc import Callable
from dataclasses import replace
from unittest import mock

import pytest

from integration.simulator.lifecycle.options import Absence, Fault, draw_lifecycle
from integration.simulator.lifecycle.server import Server
from integration.simulator.run import Trace
from integration.simulator.seeds import Shrinking, failures, play_lifecycle, play_with
from metastore.engines.snapshots.directory import SnapshotDirectory
from metastore.node.membership.address_book import AddressBook
from metastore.node.membership.held_refusals import HeldRefusals
from metastore.node.membership.manager import MembershipManager
from metastore.node.membership.own_membership import OwnMembership
from metastore.node.raft import reads
from metastore.node.read_barrier import ReadBarrier
from metastore.node.runtime.directory_fence import DirectoryFence
from metastore.node.storage.disk import Append, DiskWriter
from metastore.transport.peers import peer_header
from metastore.transport.peers.peer_header import Header, PeerVerifier

SEEDS = range(1, 501)


def test_the_same_seed_repeats_every_step() -> None:
    options = replace(draw_lifecycle(3), steps=5)
    first: list[str] = []
    second: list[str] = []
    for lines in (first, second):
        assert not play_with(3, options, trace=Trace(lines.append)).violation
    assert len(first) > 100
    assert first == second


@pytest.mark.extended
def test_a_failing_seed_prints_its_steps_and_can_be_shrunk(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(DiskWriter, "_sync", lambda writer: None)
    monkeypatch.setattr(Server, "is_synced", True)  # or the first write would fail the run
    options = replace(draw_lifecycle(1), steps=8, faults=(Fault.CRASH,))
    options.settings["sync"] = "always"
    runs = (play_with(seed, options) for seed in range(1, 10))
    # A short run can need all its steps to fail.
    failed = max((run for run in runs if run.violation), key=lambda run: len(run.faults))
    (report,) = failures([failed])
    assert "loses power" in report
    assert report.endswith(f"scripts/simulate --lifecycle --seed {failed.seed}")
    smallest, skipped = Shrinking(failed.seed).run(options)
    assert len(smallest.faults) < len(failed.faults)
    assert play_with(failed.seed, options, skipped).violation == smallest.violation


def test_the_clients_notice_a_stale_read(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ReadBarrier, "has_passed", lambda *_: True)
    options = replace(draw_lifecycle(1), absences=(Absence.CUT_OFF,))
    assert "lacks acknowledged writes" in play_with(1, options).violation


# Each of these functions switches off one rule.


def directory_of_the_receiver(patch: pytest.MonkeyPatch) -> None:
    check = PeerVerifier._refusal_or_none

    def check_without_it(verifier: PeerVerifier, header: Header) -> object:
        return check(verifier, header._replace(to_directory_id=verifier._directory_id))

    patch.setattr(PeerVerifier, "_refusal_or_none", check_without_it)


def fence(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(DirectoryFence, "follow", lambda *_: None)


def own_directory_of_an_initial_member(patch: pytest.MonkeyPatch) -> None:
    check = vars(OwnMembership)["is_before_own_entry"].fget

    def check_only_joined_nodes(own: OwnMembership) -> bool:
        return bool(own._identity and own._identity.joined and check(own))

    patch.setattr(OwnMembership, "is_before_own_entry", property(check_only_joined_nodes))


def doubt_of_the_first_member(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(MembershipManager, "doubt_bootstrap", lambda _: None)


def meaning_of_directory_0(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(peer_header, "RESTORED_DIRECTORY_ID_MAX", 1 << 64)


def claims_of_voters(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(AddressBook, "note_voter", lambda *_: False)


def syncs_of_a_change(patch: pytest.MonkeyPatch) -> None:
    write = DiskWriter._write

    def sync_only_votes(writer: DiskWriter, job: Append) -> None:
        must_sync, term_and_vote = writer._must_sync, writer._term_and_vote
        write(writer, job)
        writer._must_sync = must_sync or writer._term_and_vote != term_and_vote

    patch.setattr(DiskWriter, "_write", sync_only_votes)


def quorum_of_a_read(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(reads, "joint_commit", lambda voters, _, confirmed: max(map(confirmed, voters)))


def held_refusals(patch: pytest.MonkeyPatch) -> None:
    def refuse_at_once(held: HeldRefusals, waiter: tuple[bytes, int], results: bytes) -> None:
        held._replies.answer([waiter], [results])

    patch.setattr(HeldRefusals, "add", refuse_at_once)


def snapshot_to_a_moved_member(patch: pytest.MonkeyPatch) -> None:
    def listed_address(book: AddressBook, node_id: int, peer_address: str) -> str | None:
        member = book.own.applied.get(node_id)
        return None if member is None else member.snapshot

    patch.setattr(AddressBook, "snapshot_address_or_none", listed_address)


def sync_of_the_snapshot_folder(patch: pytest.MonkeyPatch) -> None:
    open_folder = SnapshotDirectory.open

    def open_without_sync(folder: SnapshotDirectory) -> object:
        with mock.patch.object(folder._files, "sync_directory"):
            return open_folder(folder)

    patch.setattr(SnapshotDirectory, "open", open_without_sync)


@pytest.mark.parametrize(
    ("switch_off", "complaint"),
    [(quorum_of_a_read, "no majority has confirmed"), (syncs_of_a_change, "is not synced")],
)
def test_a_missing_rule_is_noticed_before_it_does_harm(
    switch_off: Callable[[pytest.MonkeyPatch], None],
    complaint: str,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    switch_off(monkeypatch)
    assert complaint in next(run for run in map(play_lifecycle, SEEDS) if run.violation).violation


@pytest.mark.long
@pytest.mark.timeout(3600)
@pytest.mark.parametrize(
    "switch_off",
    [
        directory_of_the_receiver,
        fence,
        own_directory_of_an_initial_member,
        doubt_of_the_first_member,
        meaning_of_directory_0,
        claims_of_voters,
        syncs_of_a_change,
        held_refusals,
        snapshot_to_a_moved_member,
        sync_of_the_snapshot_folder,
    ],
)
def test_random_seeds_notice_a_missing_rule(
    switch_off: Callable[[pytest.MonkeyPatch], None],
) -> None:
    with pytest.MonkeyPatch.context() as patch:
        switch_off(patch)
        failed = next((run for run in map(play_lifecycle, SEEDS) if run.violation), None)
    assert failed is not None
    assert not play_lifecycle(failed.seed).violation, "the seed also fails with the rule"
