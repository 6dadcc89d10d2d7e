"""Status queries to the nodes of a local cluster, its clients, and methods that wait for both.

This layer is between nodes.py and local.py. A node answers on its status socket even when its other
parts are blocked. Links to status sockets are never cut, so a test sees both sides of a partition.
"""

import http.client
import os
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, TypeVar

import zmq

from metastore import Client
from metastore.client.client import TIMEOUT_S
from metastore.client.cluster.node_status import StatusReply, decode_status
from metastore.client.cluster.status_client import ask_statuses
from metastore.client.connections.client_keys import read_security
from metastore.testing.nodes import Nodes
from metastore.testing.ports import LOOPBACK
from metastore.testing.waiting import LIMIT_S, eventually

if TYPE_CHECKING:
    from metastore import aio

ANSWER_S_MAX = 0.5
_HTTP_S_MAX = 2.0

T = TypeVar("T")


class Asking(Nodes):
    """The status and client methods of LocalCluster."""

    # Clients

    @property
    def endpoints(self) -> list[str]:
        """The addresses of all nodes. With partitions=True these are the addresses of the
        links."""
        return self._places_of_clients(())

    def endpoint(self, node_id: int) -> str:
        """Returns the address of one node, or of its link. Raises ValueError if the cluster
        has no such node."""
        self._check([node_id])
        ports = {} if self._wiring is None else self._wiring.shown_ports(node_id)
        return self._places[node_id].node_address(ports)

    @property
    def etcd_endpoints(self) -> list[str]:
        """The URLs of the etcd gateways. Raises ValueError if the cluster was created without
        gateways."""
        if not self._has_etcd:
            raise ValueError("there are no gateways; make the cluster with etcd=True")
        return [self._places[node_id].etcd_url for node_id in self.node_ids]

    def client(
        self,
        *node_ids: int,
        timeout_s: float = TIMEOUT_S,
        is_pinned: bool = False,
        use_sessions: bool = True,
        secret_file: str | os.PathLike[str] | None = None,
    ) -> Client:
        """Returns a client that connects to the given nodes, or to all nodes if none are given.
        The options are those of metastore.Client, and `secret_file` is that of the cluster by
        default. The cluster closes the client when the cluster is closed."""
        client = Client(
            self._places_of_clients(node_ids),
            timeout_s=timeout_s,
            is_pinned=is_pinned,
            use_sessions=use_sessions,
            secret_file=secret_file or self.secret_file,
        )
        self._clients.append(client)
        return client

    def aio_client(
        self,
        *node_ids: int,
        timeout_s: float = TIMEOUT_S,
        is_pinned: bool = False,
        use_sessions: bool = True,
        secret_file: str | os.PathLike[str] | None = None,
    ) -> "aio.Client":
        """Returns an asyncio client. Use the client as `async with cluster.aio_client() as
        client`."""
        from metastore import aio

        return aio.Client(
            self._places_of_clients(node_ids),
            timeout_s=timeout_s,
            is_pinned=is_pinned,
            use_sessions=use_sessions,
            secret_file=secret_file or self.secret_file,
        )

    def _places_of_clients(self, node_ids: Sequence[int]) -> list[str]:
        return [self.endpoint(node_id) for node_id in node_ids or self.node_ids]

    # Statuses

    def statuses(self, *node_ids: int, limit_s: float = ANSWER_S_MAX) -> Mapping[int, StatusReply]:
        """Returns the statuses of the given nodes, or of all running nodes if none are given. Nodes
        that do not reply within `limit_s` seconds are left out."""
        self._check(node_ids)
        nodes = {self.address(n, "status"): n for n in node_ids or self.running}
        answers = ask_statuses(
            zmq.Context.instance(), nodes, limit_s, read_security(self.secret_file)
        )
        found = {n: decode_status(n, answers[place]).details for place, n in nodes.items()}
        return {n: reply for n, reply in found.items() if reply is not None}

    def status(self, node_id: int, limit_s: float = 2.0) -> StatusReply:
        """Returns the status of one node in the format of `metastore status -o json`. Raises
        RuntimeError if the node does not run. Raises TimeoutError if the node does not reply within
        `limit_s` seconds, for example because it is paused."""
        self._check([node_id])
        if node_id not in self.running:
            raise RuntimeError(f"node {node_id} does not run: it {self._end_of(node_id)}")
        answers = self.statuses(node_id, limit_s=limit_s)
        if node_id not in answers:
            raise TimeoutError(f"node {node_id} does not answer within {limit_s:g} s")
        return answers[node_id]

    def leader(self, limit_s: float = LIMIT_S) -> int:
        """Waits for a leader and returns its node id. The leader counts if a majority of the voters
        follows the leader and can still exchange messages with it. Raises TimeoutError if there is
        no such leader within `limit_s` seconds."""
        return self.wait_for("a leader", self.leader_or_zero, limit_s)

    def leader_or_zero(self) -> int:
        """Returns the id of the current leader as `leader` does, without waiting. Returns 0 if
        there is no leader."""
        answers = self.statuses()
        for node_id, answer in answers.items():
            if answer["state"] == "leader" and self._leads(answer, answers):
                return node_id
        return 0

    def _leads(self, leader: StatusReply, answers: Mapping[int, StatusReply]) -> bool:
        """Returns whether a majority of the voters follows this leader. Followers behind a cut link
        do not count, because they report the old leader until their election timeout."""
        cut = self._wiring.cut_directions if self._wiring is not None else ()
        leader_id = leader["node_id"]
        following = {
            node_id
            for node_id, answer in answers.items()
            if (answer["leader_id"], answer["term"]) == (leader_id, leader["term"])
            and not {(leader_id, node_id), (node_id, leader_id)} & {*cut}
        }
        voters = set(leader["configuration"]["voters"])
        return len(following & voters) * 2 > len(voters)

    def has_role(self, node_id: int, role: str) -> bool:
        """Returns whether the current leader lists the node as a full member with this role."""
        leader = self.leader_or_zero()
        reply = self.statuses(leader).get(leader) if leader else None
        members = reply["members"] if reply else []
        expected = (node_id, role, "member")
        return any((m["node_id"], m["role"], m["state"]) == expected for m in members)

    def serves_etcd(self, node_id: int) -> bool:
        """Returns whether the etcd gateway of the node reports that it is healthy."""
        connection = http.client.HTTPConnection(
            LOOPBACK, self._places[node_id].ports["etcd"], timeout=_HTTP_S_MAX
        )
        try:
            connection.request("GET", "/health")
            return connection.getresponse().status == http.HTTPStatus.OK
        except (OSError, http.client.HTTPException):
            return False
        finally:
            connection.close()

    # Waiting

    def wait_for(self, what: str, condition: Callable[[], T | None], limit_s: float = LIMIT_S) -> T:
        """Waits until the condition returns a true value, and returns this value. Raises
        TimeoutError after `limit_s` seconds. The error message contains `what` and the last log
        lines of every node."""
        try:
            return eventually(what, condition, limit_s)
        except TimeoutError as error:
            raise TimeoutError(f"{error}\n{self.last_words()}") from None

    def settle(self, limit_s: float = LIMIT_S) -> None:
        """Waits until all running nodes have applied every entry that the leader has committed.
        Raises TimeoutError after `limit_s` seconds."""

        def all_applied() -> bool:
            answers = self.statuses()
            commit = max((answer["commit"] for answer in answers.values()), default=0)
            return sorted(answers) == self.running and all(
                answer["applied"] == commit for answer in answers.values()
            )

        self.wait_for("all nodes have applied the same", all_applied, limit_s)
