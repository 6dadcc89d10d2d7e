"""Tokens in a running cluster: recipes, leases, nodes that lag, and changes of permissions."""

import asyncio
from collections.abc import Callable, Iterator

import pytest

from integration.support.tenants import RawConnection, add_token, client_of
from metastore import Client, PermissionDenied, RequestRefused, Unavailable, ops
from metastore.testing import LocalCluster
from metastore.testing.waiting import eventually
from metastore.transport.encryption.curve_keys import new_keys
from metastore.transport.protocol import schema
from metastore.transport.protocol.auth_ops import RoleRevoke, TokenRevoke, UserGrant
from metastore.transport.protocol.envelope import ErrorCode
from metastore.transport.protocol.operations import Hash

WAIT_S = 10


@pytest.fixture(scope="module")
def shared() -> Iterator[LocalCluster]:
    settings = {"heartbeat_ms": 100, "election_timeout_ms": 600}
    with LocalCluster(3, secret=True, partitions=True, settings=settings) as cluster:
        yield cluster


@pytest.fixture
def cluster(shared: LocalCluster) -> Iterator[LocalCluster]:
    yield shared
    shared.heal()


@pytest.fixture
def operator(cluster: LocalCluster) -> Iterator[Client]:
    with cluster.client(timeout_s=WAIT_S) as client:
        yield client


def follower_of(cluster: LocalCluster) -> int:
    return min(set(cluster.node_ids) - {cluster.leader()})


@pytest.mark.smoke
def test_tokens_can_be_added_listed_and_revoked_with_both_clients(
    cluster: LocalCluster, operator: Client
) -> None:
    first = operator.admin.token_add("both", new_keys().public, read=["", "x/"], write="x/")
    assert [list(map(str, keys)) for keys in (first.read, first.write)] == [["*", "x/*"], ["x/*"]]

    async def rotate() -> None:
        async with cluster.aio_client() as client:
            second = await client.admin.token_add("both", new_keys().public)
            assert await client.admin.token_revoke("both", first.id) == (first,)
            assert second in await client.admin.tokens()

    asyncio.run(rotate())
    assert first not in operator.admin.tokens()
    assert [token.write for token in operator.admin.token_revoke("both")] == [first.write]
    with pytest.raises(RequestRefused, match="the user 'both' has no token"):
        operator.admin.token_revoke("both")


def _lock(client: Client, name: str) -> None:
    with client.lock(name, timeout_s=WAIT_S):
        pass


def _semaphore(client: Client, name: str) -> None:
    with client.semaphore(name, 2, timeout_s=WAIT_S):
        pass


def _job(client: Client, name: str) -> None:
    queue = client.namespace(name).queue("q")
    queue.put("work")
    taken = queue.take(timeout_s=WAIT_S)
    assert taken is not None
    taken.done()


def _mirror(client: Client, name: str) -> None:
    with client.mirror(name) as mirror:
        client.put(f"{name}k", "v")
        eventually("the mirror has the key", lambda: len(mirror) == 1)


class Total:
    """A state machine that adds numbers."""

    total = 0

    def apply(self, command: int) -> int:
        self.total += command
        return self.total

    def snapshot(self) -> int:
        return self.total

    def restore(self, state: int) -> None:
        self.total = state


def _machine(client: Client, name: str) -> None:
    with client.state_machine(name, Total()) as total:
        assert total.apply(2) == 2


RECIPES: dict[str, Callable[[Client, str], object]] = {
    "lock": _lock,
    "semaphore": _semaphore,
    "queue": _job,
    "mirror": _mirror,
    "machine": _machine,
    "counter": lambda client, name: client.counter(name).add(1),
    "ttl": lambda client, name: client.put(name, "v", ttl_s=60, if_absent=True),
    "election": lambda client, name: client.lead(name, lambda _: None, timeout_s=WAIT_S),
    "barrier": lambda client, name: client.barrier(name, 1).wait(timeout_s=WAIT_S),
    "registry": lambda client, name: client.registry(name).register("one", "v").close(),
}


RESERVED = ("lock", "semaphore", "election", "barrier")


@pytest.mark.parametrize("recipe", RESERVED)
def test_a_refused_token_is_told_the_prefix_that_it_needs(
    cluster: LocalCluster, operator: Client, recipe: str
) -> None:
    use, needed = RECIPES[recipe], f"shop/_{recipe}s/invoice/"
    for lacking in ({"write": "shop/invoice"}, {"read": needed}):
        with (
            client_of(cluster, add_token(operator, "clerk", **lacking)) as clerk,
            pytest.raises(PermissionDenied, match=f"the token needs --write '{needed}'"),
        ):
            use(clerk.namespace("shop/"), "invoice")
    with client_of(cluster, add_token(operator, "clerk", write=needed)) as clerk:
        use(clerk.namespace("shop/"), "invoice")
        with pytest.raises(PermissionDenied, match="needs --read '_elections/other/'"):
            clerk.election("other").leader()


def test_a_rate_limit_needs_the_prefix_of_all_rate_limits(
    cluster: LocalCluster, operator: Client
) -> None:
    def acquire(prefix: str) -> bool:
        with client_of(cluster, add_token(operator, "crawler", write=prefix)) as crawler:
            return crawler.namespace("shop/").rate_limit("api", 1, per_s=1).acquire()

    needed = "shop/_rate_limits/"
    for lacking in ("_rate_limits/", needed + "waiters/"):
        with pytest.raises(PermissionDenied, match=f"the token needs --write '{needed}'"):
            acquire(lacking)
    assert acquire(needed)


@pytest.mark.parametrize("recipe", [name for name in RECIPES if name not in RESERVED])
def test_a_recipe_needs_the_permission_to_write_its_own_prefix_and_no_other(
    cluster: LocalCluster, operator: Client, recipe: str
) -> None:
    use, name = RECIPES[recipe], f"own/{recipe}/"
    with client_of(cluster, add_token(operator, "worker", write=name)) as worker:
        with pytest.raises(PermissionDenied, match=r"the user 'worker' may not .*'foreign/"):
            use(worker, "foreign/")
        use(worker, name)
    viewer = client_of(cluster, add_token(operator, "viewer", read=name))
    with viewer, pytest.raises(PermissionDenied, match="the user 'viewer' may not write"):
        use(viewer, name)
    assert not operator.range("foreign/", prefix=True).items


def test_all_recipes_work_in_a_namespace_with_a_token_for_its_prefix(
    cluster: LocalCluster, operator: Client
) -> None:
    with client_of(cluster, add_token(operator, "tenant", write="tenant/")) as client:
        own = client.namespace("tenant/")
        for name, use in RECIPES.items():
            use(own, name)
        with own.watch("", prefix=True) as watch:
            assert own.delete("", prefix=True)
            assert watch.get(WAIT_S) is not None
        assert not own.range("a", b"\0")


def test_a_tenant_can_neither_keep_alive_nor_block_the_lease_of_another_tenant(
    cluster: LocalCluster, operator: Client
) -> None:
    a, b = (client_of(cluster, add_token(operator, user, write=f"{user}/")) for user in "ab")
    with a, b:
        lease = a.lease(60, keep_alive=False)
        a.put("a/lock", "held", lease=lease)
        for attempt in (
            ops.put("b/x", "", lease=lease.id),
            ops.lease_keep_alive(lease.id),
            ops.lease_revoke(lease.id),
        ):
            with pytest.raises(PermissionDenied, match="the user 'b' may not use lease"):
                b.batch([attempt])
        a.admin.revoke(lease)
        assert a.get("a/lock") is None


def test_a_mirror_does_not_wait_with_a_refused_token(
    cluster: LocalCluster, operator: Client
) -> None:
    keys = add_token(operator, "mirror", read="mirror/")
    with client_of(cluster, keys) as client:
        with pytest.raises(PermissionDenied, match="may not read"):
            client.mirror("other/", timeout_s=WAIT_S)
        operator.admin.token_revoke("mirror")
        with pytest.raises(PermissionDenied, match="revoked"):
            client.mirror("mirror/", timeout_s=WAIT_S)
    with client_of(cluster, keys) as later, pytest.raises(PermissionDenied, match="revoked"):
        later.mirror("mirror/", timeout_s=WAIT_S)


def test_a_node_that_is_cut_off_serves_local_reads_by_what_it_knows(
    cluster: LocalCluster, operator: Client
) -> None:
    node = follower_of(cluster)
    operator.put("cut/k", "v")
    keys = add_token(operator, "cut", read="cut/")
    with client_of(cluster, keys, node, is_pinned=True) as client:
        assert client.get("cut/k") is not None
        cluster.isolate(node)
        operator.admin.token_revoke("cut")
        eventually("it has no leader", lambda: not cluster.status(node)["leader_id"])
        assert client.get("cut/k", level="local") is not None
        with pytest.raises(Unavailable, match="may not read 'other'"):
            client.get("other", level="local", timeout_s=0.3)
        cluster.heal()
        with pytest.raises(PermissionDenied, match="revoked"):
            client.get("cut/k", timeout_s=WAIT_S)


def test_a_forwarded_request_has_the_permissions_and_the_user_of_its_token(
    cluster: LocalCluster, operator: Client
) -> None:
    keys = add_token(operator, "far", write="far/")
    with RawConnection(cluster, keys, follower_of(cluster)) as connection:
        ((_, _, lease, _),) = connection.ask(ops.lease_grant(60), forward=True)
        assert connection.ask(schema.put(b"far/k", b"", lease=lease), forward=True)[0][0] == 0
        assert connection.ask(schema.put(b"k", b""), forward=True) == ErrorCode.PERMISSION_DENIED


@pytest.mark.parametrize("change", ["revocation", "permission"])
def test_a_change_reaches_open_connections_and_watches_before_any_later_event(
    cluster: LocalCluster, operator: Client, change: str
) -> None:
    client = client_of(cluster, add_token(operator, change, write=["w/", "x/"]), timeout_s=WAIT_S)
    taking = {
        "revocation": TokenRevoke(change, 0),
        "permission": RoleRevoke(change, b"w/", b"w0"),
    }
    with client, client.watch("w/", prefix=True) as watch, operator.watch("w/k") as of_admin:
        client.put("w/k", "before")
        assert watch.get(timeout_s=WAIT_S) is not None
        operator.batch([taking[change], ops.put("w/k", "after")])
        with pytest.raises(PermissionDenied):
            client.put("w/k", "again")
        with pytest.raises(PermissionDenied):
            watch.get(timeout_s=WAIT_S)
        assert None not in (of_admin.get(timeout_s=WAIT_S), of_admin.get(timeout_s=WAIT_S))


def test_the_holder_of_a_lock_notices_the_revocation_of_its_token(
    cluster: LocalCluster, operator: Client
) -> None:
    with client_of(cluster, add_token(operator, "holder", write="_locks/held/")) as client:
        lock = client.lock("held/lock", ttl_s=2).acquire()
        assert lock is not None
        operator.admin.token_revoke("holder")
        eventually("the lock is lost", lambda: not lock.is_held)
        _lock(operator, "held/lock")


def test_a_token_reads_the_status_until_it_is_revoked_and_appears_in_no_log(
    cluster: LocalCluster, operator: Client
) -> None:
    keys = add_token(operator, "monitor", read="none/")
    with client_of(cluster, keys) as client:

        def errors() -> int:
            return sum(bool(status.error) for status in client.admin.status().values())

        eventually("all nodes answer", lambda: errors() == 0)
        operator.admin.token_revoke("monitor")
        eventually("no node is reachable", lambda: errors() == 3)
    with client_of(cluster, keys) as client, pytest.raises(PermissionDenied) as refused:
        client.get("none/k", timeout_s=WAIT_S)
    with client_of(cluster, keys) as client, pytest.raises(PermissionDenied, match="revoked"):
        client.admin.status(timeout_s=WAIT_S)
    assert keys.secret not in str(refused.value) + "".join(map(cluster.logs, cluster.node_ids))


def test_only_a_token_of_root_may_administer_the_cluster(
    cluster: LocalCluster, operator: Client
) -> None:
    with client_of(cluster, add_token(operator, "all", write="")) as client:
        assert client.admin.leases() is not None
        with pytest.raises(PermissionDenied, match="the cluster secret or the root role"):
            client.admin.tokens()
        operator.batch([UserGrant("all", "root")])
        assert client.admin.tokens() == operator.admin.tokens()
        assert client.admin.check_replicas().is_alike
        assert client.batch([Hash(0)])[0].hash
