"""A cluster of real node processes on the loopback interface.

Tests can kill, pause and isolate its nodes. This is the top layer of the kit; nodes.py starts the
processes. Status sockets are never cut off, so a test can observe both sides of a partition.
"""

import http.client
import os
import signal
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from types import TracebackType
from typing import Self
from urllib.parse import urlencode

import zmq

from metastore import ALL_KEYS, Client, aio, ops
from metastore.client.cluster.node_status import StatusReply, decode_status
from metastore.client.cluster.status_client import ask_statuses
from metastore.client.connections.client_keys import read_security
from metastore.client.core.base_client import TIMEOUT_S
from metastore.client.members import MemberRole
from metastore.health.verdict import ALL_ALARMS
from metastore.testing.node_process import NodeFailed
from metastore.testing.nodes import ROLES, Engine, Nodes, allocate_ports, checked_settings
from metastore.testing.ports import LOOPBACK
from metastore.testing.proxies import Wiring
from metastore.testing.settling import StatusPoller
from metastore.testing.waiting import WAIT_S, eventually
from metastore.transport.protocol.detailed_status import (
    DetailedStatus,
    parse_statuses,
    without_errors,
)

REPLY_S_MAX = 0.5
_HTTP_S_MAX = 2.0
_HEALTH_DESPITE_ALARMS = "/health?" + urlencode({"exclude": ALL_ALARMS}, doseq=True)
START_S_MAX = 60.0
_REVOKED_AT_ONCE = 100
# A node refuses a deletion that would take more than a fraction of a second.
_DELETED_AT_ONCE = 10_000


class LocalCluster(Nodes):
    """A cluster of real nodes. Inside the `with` block, the nodes are running and have a leader.

    The nodes and the temporary folder are removed when the test process exits, even if it is
    killed.

    Args:
        nodes: The number of nodes. Their IDs are 1, 2, 3 and so on.
        engine: "memory" or "rocksdb". The latter requires the `rocksdb` extra.
        folder: Where the nodes store their data. The folder is kept afterwards, and existing data
            in it is reused. Defaults to a temporary folder.
        partitions: Whether the links between nodes can be cut.
        etcd: Whether each node has an etcd gateway. Requires the `etcd` extra.
        secret: Whether the cluster has a secret. If so, its path is `secret_file`, and clients
            returned by `client` are administrators.
        settings: Settings for every node, named as in docs/operations/settings.md. Two defaults
            differ: `heartbeat_ms` is 30 instead of 200, and `election_timeout_ms` is 300 instead of
            1000.

    Raises:
        ValueError: An argument is invalid.
        NodeFailed: A node failed to start. The error includes its last log lines.
        TimeoutError: The cluster did not start in time.
    """

    def __init__(
        self,
        nodes: int = 3,
        *,
        engine: Engine = "memory",
        folder: str | os.PathLike[str] | None = None,
        partitions: bool = False,
        etcd: bool = False,
        secret: bool = False,
        settings: Mapping[str, object] | None = None,
    ) -> None:
        super().__init__(
            nodes,
            engine=engine,
            folder=folder,
            partitions=partitions,
            etcd=etcd,
            secret=secret,
            settings=settings,
        )
        self._id_max = nodes

    def __enter__(self) -> Self:
        try:
            self.start()
            self.wait_for("all nodes follow a leader", self._all_follow, START_S_MAX)
        except BaseException:
            self.close()
            raise
        return self

    def _all_follow(self) -> bool:
        # A new cluster can have a leader before the last node has its place.
        leaders = [status.leader_id for status in self._parsed_statuses().values()]
        return leaders == [self.leader_or_zero() or -1] * len(self.running)

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if isinstance(error, Exception):
            error.add_note(self.log_tail())
        self.close()

    # Clients

    @property
    def endpoints(self) -> list[str]:
        """The addresses of all nodes, or of their proxies if partitions=True."""
        return self._client_addresses(())

    def endpoint(self, node_id: int) -> str:
        """Returns the address of one node, or of its proxy.

        Raises:
            ValueError: The cluster has no such node.
        """
        self._check([node_id])
        ports = {} if self._wiring is None else self._wiring.shown_ports(node_id)
        return self._ports[node_id].node_address(ports)

    @property
    def etcd_endpoints(self) -> list[str]:
        """The URLs of the etcd gateways.

        Raises:
            ValueError: The cluster was created without gateways.
        """
        if not self._has_etcd:
            raise ValueError("this cluster has no gateways; create it with etcd=True")
        return [self._ports[node_id].etcd_url for node_id in self.node_ids]

    def client(
        self,
        *node_ids: int,
        timeout_s: float = TIMEOUT_S,
        is_pinned: bool = False,
        use_sessions: bool = True,
        secret_file: str | os.PathLike[str] | None = None,
    ) -> Client:
        """Returns a client for the given nodes, or for all nodes if none are given.

        The options are passed to `metastore.Client`, with `secret_file` defaulting to the cluster's
        secret. The client is closed together with the cluster.
        """
        client = Client(
            self._client_addresses(node_ids),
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
    ) -> aio.Client:
        """Returns an asyncio client. Use it as `async with cluster.aio_client() as client`."""
        return aio.Client(
            self._client_addresses(node_ids),
            timeout_s=timeout_s,
            is_pinned=is_pinned,
            use_sessions=use_sessions,
            secret_file=secret_file or self.secret_file,
        )

    def _client_addresses(self, node_ids: Sequence[int]) -> list[str]:
        return [self.endpoint(node_id) for node_id in node_ids or self.node_ids]

    # Statuses

    def statuses(self, *node_ids: int, timeout_s: float = REPLY_S_MAX) -> Mapping[int, StatusReply]:
        """Returns the statuses of the given nodes, or of all running nodes if none are given. Nodes
        that do not reply within `timeout_s` seconds are left out."""
        self._check(node_ids)
        nodes = {self.address(n, "status"): n for n in node_ids or self.running}
        replies = ask_statuses(
            zmq.Context.instance(), nodes, timeout_s, read_security(self.secret_file)
        )
        found = {n: decode_status(n, replies[address]).details for address, n in nodes.items()}
        return {n: reply for n, reply in found.items() if reply is not None}

    def _parsed_statuses(self, *node_ids: int) -> dict[int, DetailedStatus]:
        return without_errors(parse_statuses(self.statuses(*node_ids)))

    def status(self, node_id: int, timeout_s: float = 2.0) -> StatusReply:
        """Returns the status of one node in the format of `metastore status -o json`.

        Raises:
            RuntimeError: The node is not running.
            TimeoutError: The node does not reply within `timeout_s` seconds, for example because it
                is paused.
        """
        self._check([node_id])
        if node_id not in self.running:
            raise RuntimeError(f"node {node_id} is not running: it {self._end_of(node_id)}")
        replies = self.statuses(node_id, timeout_s=timeout_s)
        if node_id not in replies:
            raise TimeoutError(f"node {node_id} did not reply within {timeout_s:g} s")
        return replies[node_id]

    def leader(self, timeout_s: float = WAIT_S) -> int:
        """Waits for a leader and returns its node ID.

        A leader counts only if a majority of the voters follows it and can still reach it.

        Raises:
            TimeoutError: There is no such leader within `timeout_s` seconds.
        """
        return self.wait_for("a leader", self.leader_or_zero, timeout_s)

    def leader_or_zero(self) -> int:
        """Returns the current leader's ID, or 0 if there is none. Like `leader`, but does not
        wait."""
        replies = self._parsed_statuses()
        for node_id, reply in replies.items():
            if reply.state == "leader" and self._leads(reply, replies):
                return node_id
        return 0

    def _leads(self, leader: DetailedStatus, replies: Mapping[int, DetailedStatus]) -> bool:
        """Returns whether a majority of the voters follows this leader. Followers behind a cut link
        do not count, because they report the old leader until their election timeout."""
        leader_id = leader.node_id
        following = {
            node_id
            for node_id, reply in replies.items()
            if (reply.leader_id, reply.term) == (leader_id, leader.term)
            and self._are_linked(leader_id, node_id)
        }
        voters = set(leader.configuration.voters)
        return len(following & voters) * 2 > len(voters)

    def has_role(self, node_id: int, role: str) -> bool:
        """Returns whether the current leader lists the node as a full member with this role."""
        leader = self.leader_or_zero()
        reply = self._parsed_statuses(leader).get(leader) if leader else None
        members = reply.members if reply else []
        expected = (node_id, role, "member")
        return any((m.node_id, m.role, m.state) == expected for m in members)

    def serves_etcd(self, node_id: int) -> bool:
        """Returns whether the etcd gateway of the node reports that it is healthy."""
        return self._gateway_has(node_id, "/health")

    def _gateway_has(self, node_id: int, page: str) -> bool:
        connection = http.client.HTTPConnection(
            LOOPBACK, self._ports[node_id].ports["etcd"], timeout=_HTTP_S_MAX
        )
        try:
            connection.request("GET", page)
            return connection.getresponse().status == http.HTTPStatus.OK
        except OSError, http.client.HTTPException:
            return False
        finally:
            connection.close()

    # Waiting

    def wait_for[T](
        self, what: str, condition: Callable[[], T | None], timeout_s: float = WAIT_S
    ) -> T:
        """Waits until the condition returns a true value, and returns this value.

        Raises:
            TimeoutError: `timeout_s` seconds have passed. The message contains `what` and the last
                log lines of every node.
        """
        with self._logs_on_timeout():
            return eventually(what, condition, timeout_s)

    def settle(self, timeout_s: float = WAIT_S) -> Mapping[int, StatusReply]:
        """Waits until all running nodes have applied every entry that was committed before this
        call.

        Returns:
            The statuses by node ID. Unlike those of `statuses`, they are never older than this
            wait, so a test can assert on them at once.

        Raises:
            TimeoutError: `timeout_s` seconds have passed.
        """
        with self._logs_on_timeout():
            return self._poller(timeout_s).settle()

    def _poller(self, timeout_s: float) -> StatusPoller:
        return StatusPoller(lambda n: self.statuses(n).get(n), self.running, timeout_s)

    @contextmanager
    def _logs_on_timeout(self) -> Iterator[None]:
        try:
            yield
        except TimeoutError as error:
            raise TimeoutError(f"{error}\n{self.log_tail()}") from None

    # Start and stop

    def start(self, *node_ids: int) -> None:
        """Starts the given nodes, or all stopped nodes if none are given.

        Returns when each node replies. There may be no leader yet, but a gateway is as healthy as
        the test's faults allow: `serves_etcd` is false only during an alarm, or if stopped or
        paused nodes or cut links keep its node from a leader.

        Raises:
            NodeFailed: A node exited during startup.
            TimeoutError: A gateway has not started after 60 seconds. A new cluster needs all its
                nodes, and an election needs a current log at a node that reaches a majority.
        """
        self._check(node_ids)
        chosen = [n for n in node_ids or self.node_ids if n not in self.running]
        self.launch(*chosen)
        self.wait_until_started(*chosen)

    def wait_until_started(self, *node_ids: int, timeout_s: float = START_S_MAX) -> None:
        """Waits until launched nodes and their gateways have started, as `start` does.

        Raises:
            NodeFailed: A node exited during startup.
            TimeoutError: `timeout_s` seconds have passed.
        """
        left = set(node_ids)

        def all_reply() -> bool:
            left.difference_update(self.statuses(*left) if left else ())
            for node_id in sorted(left - set(self.running)):
                raise NodeFailed(f"a node did not start: {self.log_tail(node_id)}")
            return not left

        self.wait_for(f"nodes {sorted(left)} have started", all_reply, timeout_s)
        if self._has_etcd:
            for node_id in node_ids:
                started = partial(self._has_gateway_started, node_id)
                self.wait_for(f"the gateway of node {node_id} is serving", started, timeout_s)

    def _has_gateway_started(self, node_id: int) -> bool:
        page = _HEALTH_DESPITE_ALARMS if self._can_have_leader(node_id) else "/version"
        return self._gateway_has(node_id, page)

    def _can_have_leader(self, node_id: int) -> bool:
        """Returns whether the node reaches the leader or, if there is none, a voter that reaches
        a majority."""
        reached = self._reached_by(node_id)
        if leader := self.leader_or_zero():
            return leader in reached
        replies = self._parsed_statuses(node_id, *reached)
        if replies.keys() != reached | {node_id}:
            return True  # a late reply must not end the wait early
        newest = max(replies.values(), key=lambda status: status.applied)
        voters = set(newest.configuration.voters or self.node_ids)  # a new node knows none yet
        return any(len(self._reached_by(n) & voters) * 2 > len(voters) for n in reached & voters)

    def _reached_by(self, node_id: int) -> set[int]:
        return {n for n in self.running if self._are_linked(node_id, n) and not self.is_paused(n)}

    def stop(self, *node_ids: int) -> None:
        """Sends SIGTERM to the nodes, resumes paused ones, and returns when they have exited.

        The default is all running nodes. They hand over the leadership before they exit.

        Raises:
            NodeFailed: A node exited with a non-zero code.
        """
        node_ids = node_ids or tuple(self.running)
        self.signal(signal.SIGTERM, *node_ids)
        self._signal_if_running(signal.SIGCONT, node_ids)
        codes = {node_id: self.wait_until_gone(node_id) for node_id in node_ids}
        failed = [node_id for node_id, code in codes.items() if code]
        if failed:
            raise NodeFailed(f"a node did not stop cleanly: {self.log_tail(*failed)}")

    def restart(self, *node_ids: int) -> None:
        """Stops and starts the given nodes, or all nodes if none are given."""
        self._check(node_ids)
        chosen = node_ids or tuple(self.node_ids)
        if running := [node_id for node_id in chosen if node_id in self.running]:
            self.stop(*running)
        self.start(*chosen)

    def reset(self) -> None:
        """Prepares the cluster for the next test.

        Closes the clients, heals the links, resumes paused nodes, starts stopped nodes, and deletes
        all keys and leases. The revision is not reset, and users, roles and alarms are kept.

        Raises:
            NodeFailed: A node failed to start.
            MetastoreError: The keys or leases could not be deleted.
        """
        self.close_clients()
        if self._wiring is not None:
            self._wiring.heal()
        self.resume()
        self.start()
        client = self._kept_client()
        leases = client.admin.leases()
        for at in range(0, len(leases), _REVOKED_AT_ONCE):
            # A lease that has expired in the meantime is refused, which is fine.
            revokes = [ops.lease_revoke(lease) for lease in leases[at : at + _REVOKED_AT_ONCE]]
            client.batch(revokes, return_errors=True)
        while found := client.range(*ALL_KEYS, limit=_DELETED_AT_ONCE, keys_only=True).items:
            client.delete_range(found[0].key, found[-1].key + b"\0")
        # Followers learn of a commit with the next entry, or else only with the next heartbeat.
        revision = client.delete(b"\0").revision
        for node_id in self.running:
            has_applied = partial(_has_revision, self._kept_client(node_id), revision)
            self.wait_for(f"node {node_id} has applied revision {revision}", has_applied)

    def _kept_client(self, *node_ids: int) -> Client:
        """Returns a client that outlives the test, because connecting takes longer than a reset."""
        addresses = self._client_addresses(node_ids)
        key = (bool(node_ids), *addresses)  # a test can change the members
        if (client := self._kept_clients.get(key)) is None or client.is_closed:
            client = self._kept_clients[key] = Client(
                addresses,
                timeout_s=START_S_MAX,
                is_pinned=bool(node_ids),
                secret_file=self.secret_file,
            )
        return client

    # Members

    def add_node(
        self, role: MemberRole = "voter", *, settings: Mapping[str, object] | None = None
    ) -> int:
        """Adds a node, waits until it is a member, and returns its ID.

        Args:
            role: "voter" or "learner".
            settings: Additional settings for this node.

        Raises:
            NodeFailed: The node exited.
            TimeoutError: The node did not join in time.
            ValueError: The cluster was created with partitions=True, which fixes the set of nodes.
        """
        if self._wiring is not None:
            raise ValueError("cannot add a node to a cluster created with partitions=True")
        if role not in ROLES:
            raise ValueError(f"role = {role!r}: expected one of {', '.join(ROLES)}")
        settings = checked_settings(settings or {})
        self._id_max += 1
        node_id = self._id_max  # ids of removed nodes are never used again
        self._take(allocate_ports(node_id, role, bootstraps=False, settings=settings))
        try:
            self.start(node_id)
            self.wait_for(f"node {node_id} is a {role}", lambda: self.has_role(node_id, role))
        except BaseException:
            self._drop(node_id)
            raise
        return node_id

    def remove_node(self, node_id: int) -> None:
        """Removes a node from the cluster permanently, and returns when its process has exited.

        Raises:
            MetastoreError: `Admin.member_remove` failed.
        """
        self._check([node_id])
        with Client(self.endpoints, secret_file=self.secret_file) as client:
            client.admin.member_remove(node_id)
        if node_id in self.running:
            self._signal_if_running(signal.SIGCONT, [node_id])
            self.wait_until_gone(node_id)
        self._drop(node_id)

    # Links

    def partition(self, *sides: Iterable[int]) -> None:
        """Cuts all links between the sides. A node that is on no side can still reach all nodes."""
        groups = [list(side) for side in sides]
        named = [node_id for group in groups for node_id in group]
        self._check(named)
        if len(set(named)) != len(named):
            raise ValueError(f"a node cannot be on two sides of a partition: {groups}")
        self._wired().partition(groups)

    def isolate(self, node_id: int, *, from_clients: bool = False) -> None:
        """Cuts the links between one node and all other nodes. With `from_clients`, also cuts its
        link to the clients."""
        self._check([node_id])
        self._wired().partition([[node_id], self.others(node_id)])
        if from_clients:
            self._wired().clients[node_id].cut()

    def cut(self, source: int, target: int) -> None:
        """Cuts one direction: messages from `source` no longer reach `target`."""
        self._check([source, target])
        if source == target:
            raise ValueError(f"there is no link from node {source} to itself")
        self._wired().cut([(source, target)])

    def lose_replies(self, node_id: int) -> None:
        """Drops this node's replies to clients from now on. Clients can still connect, and their
        requests still arrive."""
        self._check([node_id])
        self._wired().clients[node_id].lose_replies()

    def heal(self) -> None:
        """Restores all links."""
        self._wired().heal()

    def _are_linked(self, one: int, other: int) -> bool:
        cut = self._wiring.cut_directions if self._wiring is not None else frozenset()
        return cut.isdisjoint([(one, other), (other, one)])

    def _wired(self) -> Wiring:
        if self._wiring is None:
            raise ValueError("cannot cut links; create the cluster with partitions=True")
        return self._wiring


def _has_revision(client: Client, revision: int) -> bool:
    return client.range(b"\0", level="local").revision >= revision
