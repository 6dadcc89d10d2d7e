"""Headers: which senders are accepted, and why others are refused."""

import pytest

from metastore.transport.limits import REFUSED_SENDERS_MAX
from metastore.transport.peers.peer_header import (
    MAGIC,
    NO_BOOTSTRAP,
    RESTORED_DIRECTORY_ID_MAX,
    BootstrapId,
    Header,
    PeerRefusal,
    PeerVerifier,
    decode_verdict,
    encode_header,
)
from metastore.transport.tests.helpers import of_version

CLUSTER, ME, PEER, GONE = 9, 1, 2, 4
MY_DIRECTORY, DIRECTORY, OTHER_DIRECTORY = 70, 77, 78
BOOTSTRAP = BootstrapId(1 << 63, 5)


def header(
    cluster: int = CLUSTER,
    node: int = PEER,
    incarnation: int = 5,
    *,
    directory: int = DIRECTORY,
    to: int = 0,
    to_directory: int = MY_DIRECTORY,
    bootstrap: BootstrapId = NO_BOOTSTRAP,
) -> bytes:
    return encode_header(Header(cluster, node, directory, incarnation, to, to_directory, bootstrap))


@pytest.fixture
def admission() -> PeerVerifier:
    admission = PeerVerifier(CLUSTER, ME, MY_DIRECTORY, {ME: 0, PEER: DIRECTORY})
    admission.set_members({ME: 0, PEER: DIRECTORY, GONE: 0}, [GONE])
    return admission


@pytest.mark.parametrize(
    ("data", "refusal"),
    [
        (b"", PeerRefusal.MALFORMED),
        (MAGIC, PeerRefusal.MALFORMED),
        (b"x" * len(header()), PeerRefusal.MALFORMED),
        (header() + b"x", PeerRefusal.MALFORMED),
        (header()[:-1], PeerRefusal.MALFORMED),
        (header(bootstrap=BOOTSTRAP)[:-1], PeerRefusal.MALFORMED),
        (of_version(header(), 1), PeerRefusal.OTHER_VERSION),
        (of_version(header(), 5) + b"and longer", PeerRefusal.OTHER_VERSION),
        (header(bootstrap=BOOTSTRAP), PeerRefusal.OTHER_BOOTSTRAP),
        (header(cluster=8), PeerRefusal.FOREIGN_CLUSTER),
        (header(node=3), PeerRefusal.UNKNOWN_NODE),
        (header(node=ME), PeerRefusal.DUPLICATE_NODE),
        (header(node=GONE), PeerRefusal.REMOVED),
        (header(node=GONE, to=3), PeerRefusal.REMOVED),
        (header(directory=OTHER_DIRECTORY), PeerRefusal.LOST_DATA),
        (header(directory=0), PeerRefusal.LOST_DATA),
        (header(to=3), PeerRefusal.WRONG_NODE),
        (header(node=3, to=3), PeerRefusal.WRONG_NODE),
        (header(to=ME, to_directory=OTHER_DIRECTORY), PeerRefusal.WRONG_DIRECTORY),
    ],
)
def test_an_invalid_or_unknown_sender_is_refused_with_the_reason(
    admission: PeerVerifier, data: bytes, refusal: PeerRefusal
) -> None:
    assert admission.verify(data) is refusal


def test_an_old_incarnation_is_refused_after_a_message_of_a_newer_one(
    admission: PeerVerifier,
) -> None:
    assert admission.verify(header(incarnation=5)) == PEER
    assert admission.verify(header(incarnation=6)) == PEER
    assert admission.verify(header(incarnation=5)) is PeerRefusal.OLD_INCARNATION
    assert admission.verify(header(incarnation=6)) == PEER


@pytest.mark.parametrize(
    ("bootstrap", "is_let_in"),
    [
        (BOOTSTRAP, True),
        (BOOTSTRAP._replace(seal=0), True),  # an initial member that starts for the first time
        (BOOTSTRAP._replace(seal=6), False),  # the same list, bootstrapped a second time
        (BOOTSTRAP._replace(origin=1), False),
        (BootstrapId(1, 0), False),
        (NO_BOOTSTRAP, False),
    ],
)
def test_only_a_node_with_a_log_of_the_same_bootstrap_is_accepted(
    admission: PeerVerifier, bootstrap: BootstrapId, is_let_in: bool
) -> None:
    admission.set_bootstrap(BOOTSTRAP)
    verdict = admission.verify(header(bootstrap=bootstrap))
    assert verdict == (PEER if is_let_in else PeerRefusal.OTHER_BOOTSTRAP)


def test_all_peers_are_checked_again_when_the_bootstrap_is_sealed(admission: PeerVerifier) -> None:
    other = header(bootstrap=BOOTSTRAP._replace(seal=6))
    admission.set_bootstrap(BOOTSTRAP._replace(seal=0))
    assert admission.verify(other) == PEER
    admission.set_bootstrap(BOOTSTRAP)
    assert admission.verify(other) is PeerRefusal.OTHER_BOOTSTRAP


def test_a_node_without_a_log_uses_the_bootstrap_of_the_sender_in_its_replies(
    admission: PeerVerifier,
) -> None:
    admission.set_bootstrap(None)
    assert admission.verify(header(bootstrap=BOOTSTRAP)) == PEER
    assert admission.advertised_bootstrap == BOOTSTRAP
    admission.set_bootstrap(BOOTSTRAP)
    assert admission.verify(header()) is PeerRefusal.OTHER_BOOTSTRAP


def test_messages_to_this_node_id_or_to_any_node_are_accepted(admission: PeerVerifier) -> None:
    assert admission.verify(header(to=ME)) == PEER
    assert admission.verify(header(to=0)) == PEER


def test_a_member_that_is_removed_is_no_longer_accepted(admission: PeerVerifier) -> None:
    admission.verify(header())
    admission.set_members({PEER: DIRECTORY}, [PEER])
    assert admission.accepted == {}
    assert admission.verify(header()) is PeerRefusal.REMOVED


def test_a_node_that_disappears_from_the_member_list_is_no_longer_accepted(
    admission: PeerVerifier,
) -> None:
    admission.verify(header())
    admission.set_members({}, ())
    assert admission.accepted == {}
    assert admission.verify(header()) is PeerRefusal.UNKNOWN_NODE


def test_a_new_directory_in_the_record_replaces_the_old_one_and_resets_the_incarnation(
    admission: PeerVerifier,
) -> None:
    admission.verify(header(incarnation=6))
    admission.set_members({PEER: OTHER_DIRECTORY}, ())
    assert admission.verify(header(incarnation=6)) is PeerRefusal.LOST_DATA
    replaced = header(incarnation=1, directory=OTHER_DIRECTORY)
    assert admission.verify(replaced) == PEER


def test_a_record_without_a_directory_never_refers_to_a_disk_that_began_empty() -> None:
    emptied = RESTORED_DIRECTORY_ID_MAX + 1
    admission = PeerVerifier(CLUSTER, ME, emptied, {PEER: 0})
    assert admission.verify(header(directory=emptied + 1)) is PeerRefusal.LOST_DATA
    assert admission.verify(header(to=ME, to_directory=0)) is PeerRefusal.WRONG_DIRECTORY


def test_an_empty_node_tells_the_sender_to_look_elsewhere_for_another_directory() -> None:
    empty = PeerVerifier(CLUSTER, ME, OTHER_DIRECTORY, {})
    assert empty.verify(header(to=ME)) is PeerRefusal.WRONG_DIRECTORY


def test_a_record_without_a_directory_accepts_a_restored_one_and_resets_the_incarnation(
    admission: PeerVerifier,
) -> None:
    admission.verify(header(incarnation=6))
    admission.set_members({PEER: 0}, ())
    assert admission.verify(header(incarnation=1, directory=OTHER_DIRECTORY)) == PEER


def test_the_incarnation_is_kept_when_the_record_gets_the_directory_of_the_peer() -> None:
    admission = PeerVerifier(CLUSTER, ME, MY_DIRECTORY, {PEER: 0})
    admission.verify(header(incarnation=6))
    admission.set_members({PEER: DIRECTORY}, ())
    assert header(incarnation=6) in admission.accepted
    assert admission.verify(header(incarnation=5)) is PeerRefusal.OLD_INCARNATION
    admission.set_members({PEER: DIRECTORY}, [GONE])
    assert admission.verify(header(incarnation=5)) is PeerRefusal.OLD_INCARNATION


def test_the_incarnation_is_kept_when_the_record_stays_without_a_directory() -> None:
    admission = PeerVerifier(CLUSTER, ME, MY_DIRECTORY, {PEER: 0})
    admission.verify(header(incarnation=6))
    admission.set_members({PEER: 0}, [GONE])
    assert admission.verify(header(incarnation=5)) is PeerRefusal.OLD_INCARNATION


def test_refusals_of_unknown_senders_are_counted_under_one_id(admission: PeerVerifier) -> None:
    assert admission.counted_as(header(incarnation=1)) == PEER
    assert admission.counted_as(header(node=GONE)) == GONE
    for data in (b"x", header(node=1 << 40), header(cluster=8), header(node=ME)):
        assert admission.counted_as(data) == 0


def test_the_list_of_refused_senders_is_limited_and_reports_each_sender_once(
    admission: PeerVerifier,
) -> None:
    senders = [header(node=100 + i) for i in range(REFUSED_SENDERS_MAX + 1)]
    for data in senders:
        admission.note_refused(data)
    assert not admission.was_refused(senders[0])
    assert admission.was_refused(senders[-1])
    assert not admission.was_refused(senders[-1])


def test_a_verdict_with_an_unknown_text_is_refused() -> None:
    assert decode_verdict([header(), b"unknown node"]) is PeerRefusal.UNKNOWN_NODE
    assert decode_verdict([header(), b""]) is None
    for parts in ([], [header()], [b"x", b""], [header(), b"anything to fill your log"]):
        with pytest.raises(ValueError, match="verdict"):
            decode_verdict(parts)


def test_a_ping_that_returns_to_its_sender_is_no_verdict() -> None:
    with pytest.raises(ValueError, match="a ping"):
        decode_verdict([encode_header(Header(1, 1, 1, 1, to=2)), b""])


def link_seen_by(own: Header, other: Header) -> bytes:
    """Returns the link identity that a node computes after it has accepted the other's header."""
    verifier = PeerVerifier(CLUSTER, own.node_id, own.directory_id, {other.node_id: 0})
    verifier.set_bootstrap(own.bootstrap)
    assert verifier.verify(encode_header(other._replace(to=own.node_id))) == other.node_id
    return verifier.link_identity(own, other.node_id)


LEADER = Header(CLUSTER, ME, MY_DIRECTORY, 3, bootstrap=BOOTSTRAP)
FOLLOWER = Header(CLUSTER, PEER, DIRECTORY, 5, bootstrap=BOOTSTRAP)


def test_both_ends_of_a_link_compute_the_same_identity() -> None:
    assert link_seen_by(LEADER, FOLLOWER) == link_seen_by(FOLLOWER, LEADER) != b""


def test_the_link_of_another_bootstrap_has_another_identity() -> None:
    """Node ids and terms repeat after a restore."""
    leader, follower = (one._replace(bootstrap=BootstrapId(7, 8)) for one in (LEADER, FOLLOWER))
    assert link_seen_by(follower, leader) != link_seen_by(LEADER, FOLLOWER)


def test_the_link_of_another_directory_has_another_identity() -> None:
    emptied = FOLLOWER._replace(directory_id=OTHER_DIRECTORY)
    assert link_seen_by(emptied, LEADER) != link_seen_by(LEADER, FOLLOWER)


def test_the_link_of_another_process_has_another_identity() -> None:
    older = FOLLOWER._replace(incarnation=4)
    assert link_seen_by(older, LEADER) != link_seen_by(LEADER, FOLLOWER)


def test_a_peer_that_is_no_longer_accepted_has_no_link(admission: PeerVerifier) -> None:
    assert admission.link_identity(LEADER, PEER) == b""
    assert admission.verify(header()) == PEER
    assert admission.link_identity(LEADER, PEER)
    admission.set_bootstrap(BOOTSTRAP)
    assert admission.link_identity(LEADER, PEER) == b""
