"""Reading and changing the members with etcd's API on real nodes. Errors are the same as those of a
real etcd.
"""

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import grpc
import pytest
import zmq
from etcd_process import EtcdProcess
from node_processes import DEADLINE_S, NodeProcesses, ask_status

from metastore.etcd.calls import ApiError, Caller
from metastore.etcd.node_client import NodeClient
from metastore.etcd.protocol.messages import rpc
from metastore.etcd.services.cluster import ClusterService

REMOVED = 7  # exit code
Call = Callable[..., Awaitable[Any]]


def play(cluster: NodeProcesses, node_id: int, body: Callable[[Call], Awaitable[None]]) -> None:
    """Runs the body with a function that calls the service at that node, e.g. call("list",
    linearizable=True).
    """

    async def main() -> None:
        context: zmq.Context[zmq.Socket[bytes]] = zmq.Context()
        places = (cluster.address(node_id, "client"), cluster.address(node_id, "status"))
        link = NodeClient(*places, context=context)
        service = ClusterService(link)

        async def call(method: str, **fields: Any) -> Any:
            request = getattr(rpc, f"Member{method.capitalize()}Request")(**fields)
            return await getattr(service, f"member_{method}")(request, Caller())

        try:
            await link.start(DEADLINE_S)
            await body(call)
        finally:
            await link.close()
            context.term()

    asyncio.run(main())


async def eventually(what: str, call: Call, is_so: Callable[[Any], bool], **fields: Any) -> Any:
    """Returns the first response that fulfils the condition. Refused calls are repeated."""
    found: Any = None
    try:
        async with asyncio.timeout(DEADLINE_S):
            while True:
                try:
                    found = await call(what, **fields)
                    if is_so(found):
                        return found
                except ApiError as error:
                    found = error
                await asyncio.sleep(0.02)
    except TimeoutError:
        pytest.fail(f"{what}: the last response was {found}")


def url_of(cluster: NodeProcesses, node_id: int) -> str:
    return cluster.address(node_id, "peer").replace("tcp", "http")


def named_cluster(make_cluster: Callable[..., NodeProcesses]) -> NodeProcesses:
    cluster = make_cluster(3)
    for node_id in cluster.node_ids:
        reported = ("--name", f"n{node_id}", "--etcd-advertise", f"http://h{node_id}:2379")
        cluster.node_options[node_id] = reported
    cluster.start()
    cluster.leader()
    return cluster


def test_the_etcd_member_list_contains_the_name_and_gateway_url_of_every_member(
    make_cluster: Callable[..., NodeProcesses],
) -> None:
    cluster = named_cluster(make_cluster)

    async def body(call: Call) -> None:
        found = await eventually("list", call, lambda r: all(m.clientURLs for m in r.members))
        assert [(m.ID, m.name, m.peerURLs, m.clientURLs) for m in found.members] == [
            (n, f"n{n}", [url_of(cluster, n)], [f"http://h{n}:2379"]) for n in (1, 2, 3)
        ]
        status = ask_status(cluster.address(1, "status"), "status")
        header = found.header
        assert (header.cluster_id, header.member_id) == (status["cluster_id"], 1)
        assert (header.raft_term, header.revision) == (status["term"], 0)

    play(cluster, 1, body)


@pytest.mark.long
def test_a_member_is_added_started_promoted_moved_and_removed(
    make_cluster: Callable[..., NodeProcesses],
) -> None:
    cluster = named_cluster(make_cluster)
    cluster.give_ports_for_etcd_api(4)
    places = cluster.ports.pop(4)  # the cluster chooses the id
    peer = f"http://127.0.0.1:{places['peer']}"

    async def body(call: Call) -> None:
        # A leader must first have received a message from every member.
        added = await eventually("add", call, bool, peerURLs=[peer], isLearner=True)
        new = added.member.ID
        assert new > 1 << 53
        assert added.member == rpc.Member(ID=new, peerURLs=[peer], isLearner=True)
        cluster.ports[new], cluster.node_options[new] = places, ("--name", "fourth")
        cluster.join(new)
        await eventually("promote", call, bool, ID=new)
        found = await call("list", linearizable=True)
        assert found.members[-1] == rpc.Member(ID=new, name="fourth", peerURLs=[peer])
        moved = await call("update", ID=new, peerURLs=["http://127.0.0.1:1"])
        assert moved.members[-1].peerURLs == ["http://127.0.0.1:1"]
        # At its start, a node reports its address and name.
        cluster.kill(new)
        cluster.node_options[new] = ("--name", "number four")
        cluster.start(new)
        reported = rpc.Member(ID=new, name="number four", peerURLs=[peer])
        await eventually("list", call, lambda found: found.members[-1] == reported)
        left = await eventually("remove", call, bool, ID=new)
        assert [member.ID for member in left.members] == [1, 2, 3]
        assert cluster.wait_gone(new) == REMOVED

    play(cluster, 1, body)


REFUSED = [
    ("add", {"peerURLs": []}),
    ("add", {"peerURLs": ["h:1"]}),
    ("add", {"peerURLs": ["http://h:1/"], "isLearner": True}),
    ("add", {"peerURLs": ["OWN"]}),
    ("add", {"peerURLs": ["http://h:1", "OWN"], "isLearner": True}),
    ("remove", {"ID": 5}),
    ("remove", {"ID": "OWN"}),
    ("update", {"ID": 5, "peerURLs": ["http://h:1"]}),
    ("promote", {"ID": 5}),
    ("promote", {"ID": "OWN"}),
]
REFUSED_BESIDE_A_LEARNER = [
    ("add", {"peerURLs": ["http://h:2"], "isLearner": True}),
    ("promote", {"ID": "LEARNER"}),
    ("update", {"ID": "LEARNER", "peerURLs": ["OWN"]}),
    ("remove", {"ID": "OWN"}),
]


async def answers(call: Call) -> list[Any]:
    """Returns the replies of a single-node cluster to all these requests."""
    own = (await call("list", linearizable=True)).members[0]

    def filled(fields: dict[str, Any], learner: int = 0) -> dict[str, Any]:
        ids = {"OWN": own.ID, "LEARNER": learner}
        found = {name: ids.get(value, value) for name, value in fields.items() if name == "ID"}
        if "peerURLs" in fields:
            urls = [own.peerURLs[0] if url == "OWN" else url for url in fields["peerURLs"]]
            found["peerURLs"] = urls
        return found | {key: value for key, value in fields.items() if key == "isLearner"}

    reported = [await refusal(call, method, filled(fields)) for method, fields in REFUSED]
    added = await call("add", peerURLs=["http://h:1"], isLearner=True)
    shown = sorted(member.isLearner for member in added.members)
    reported.append((added.member.isLearner, added.member.name, shown))
    for method, fields in REFUSED_BESIDE_A_LEARNER:
        reported.append(await refusal(call, method, filled(fields, added.member.ID)))
    left = await call("remove", ID=added.member.ID)
    reported.append(([member.ID == own.ID for member in left.members], left.header.revision))
    return [*reported, await refusal(call, "remove", {"ID": added.member.ID})]


async def refusal(call: Call, method: str, fields: dict[str, Any]) -> tuple[int, str]:
    try:
        return 0, str(await call(method, **fields))
    except ApiError as error:
        return int(error.code), error.message
    except grpc.aio.AioRpcError as error:
        return error.code().value[0], str(error.details())


def of_etcd(folder: Path) -> list[Any]:
    etcd = EtcdProcess(folder)

    async def main() -> list[Any]:
        async with grpc.aio.insecure_channel(f"127.0.0.1:{etcd.port}") as channel:

            async def call(method: str, **fields: Any) -> Any:
                name = f"Member{method.capitalize()}"
                send = channel.unary_unary(
                    f"/etcdserverpb.Cluster/{name}",
                    request_serializer=lambda request: request.SerializeToString(),
                    response_deserializer=getattr(rpc, f"{name}Response").FromString,
                )
                return await send(getattr(rpc, f"{name}Request")(**fields), timeout=DEADLINE_S)

            return await answers(call)

    try:
        return asyncio.run(main())
    finally:
        etcd.stop()


def test_invalid_member_changes_get_the_same_errors_as_from_etcd(
    make_cluster: Callable[..., NodeProcesses], tmp_path: Path
) -> None:
    cluster = make_cluster(1)
    cluster.start()
    cluster.leader()
    ours: list[Any] = []

    async def body(call: Call) -> None:
        ours.extend(await answers(call))

    play(cluster, 1, body)
    assert ours == of_etcd(tmp_path)
