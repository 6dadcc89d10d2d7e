"""Changes of the members through the etcd API, whose errors are those of a real etcd."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from integration.etcd.services.compared_systems import Endpoint, both_systems
from metastore.etcd.protocol.messages import rpc
from metastore.testing.waiting import eventually

REMOVED = 7  # exit code


def call(system: Endpoint, method: str, **fields: Any) -> Any:
    # etcd 3.5.1 replies to a member change before its Raft node counts it as applied, and silently
    # drops a second change in between. A write without an effect waits until that has passed.
    system.ask("DeleteRange", rpc.DeleteRangeRequest(key=b"missing"))
    name = f"Member{method.capitalize()}"
    return system.ask(name, getattr(rpc, f"{name}Request")(**fields))


@pytest.mark.long
def test_a_member_is_added_started_promoted_moved_and_removed(make_gateways: Any) -> None:
    def accepted(method: str, **fields: Any) -> Any:
        """Repeats the call until it is accepted. Returns the member with the highest id."""
        return eventually(method, lambda: getattr(call(ours, method, **fields), "members", ()))[-1]

    cluster = make_gateways(3)
    cluster.start_with_gateways()
    cluster.give_ports_for_etcd_api(4)
    places = cluster.ports.pop(4)  # the cluster chooses the id
    peer, elsewhere = [f"http://127.0.0.1:{places['peer']}"], ["http://127.0.0.1:1"]
    with closing(Endpoint(cluster.urls[1])) as ours:
        new = accepted("add", peerURLs=peer, isLearner=True).ID
        cluster.ports[new], cluster.node_options[new] = places, ("--name", "fourth")
        cluster.join(new)
        assert accepted("promote", ID=new) == rpc.Member(ID=new, name="fourth", peerURLs=peer)
        assert accepted("update", ID=new, peerURLs=elsewhere).peerURLs == elsewhere
        cluster.kill(new)
        cluster.node_options[new] = ("--name", "number four")
        cluster.start(new)
        reported = rpc.Member(ID=new, name="number four", peerURLs=peer)
        eventually("the node reports its address and name", lambda: accepted("list") == reported)
        assert accepted("remove", ID=new).ID == 3
    assert cluster.wait_until_gone(new) == REMOVED


def replies(system: Endpoint) -> Iterator[Any]:
    (own,) = call(system, "list", linearizable=True).members
    yield own.clientURLs == [system.url]
    for urls in ([], ["h:1"], own.peerURLs):
        yield call(system, "add", peerURLs=urls)
    for urls in (["http://h:1/"], ["http://h:1", *own.peerURLs]):
        yield call(system, "add", peerURLs=urls, isLearner=True)
    for member_id in (5, own.ID):
        yield call(system, "remove", ID=member_id)
        yield call(system, "promote", ID=member_id)
    yield call(system, "update", ID=5, peerURLs=["http://h:1"])
    added = call(system, "add", peerURLs=["http://h:1"], isLearner=True)
    learner = added.member
    yield learner.isLearner, learner.name, sorted(member.isLearner for member in added.members)
    yield call(system, "add", peerURLs=["http://h:2"], isLearner=True)
    yield call(system, "promote", ID=learner.ID)
    yield call(system, "update", ID=learner.ID, peerURLs=own.peerURLs)
    yield call(system, "remove", ID=own.ID)
    left = call(system, "remove", ID=learner.ID)
    yield list(left.members) == [own], left.header
    yield call(system, "remove", ID=learner.ID)


def test_invalid_member_changes_get_the_same_errors_as_from_etcd(tmp_path: Path) -> None:
    with both_systems(tmp_path) as (etcd, ours):
        assert list(replies(ours)) == list(replies(etcd))
