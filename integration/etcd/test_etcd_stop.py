"""A node with a gateway stops while clients wait for a lock."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path

import pytest
from hyperframe.frame import SettingsFrame

from integration.etcd import raw_http2 as h2
from integration.etcd.etcd_starts import EtcdLike, post
from integration.etcd.gateway_calls import Calls, b64
from metastore.etcd.calls import Status
from metastore.testing.waiting import eventually

NAME = b64("n")
# A call whose reply cannot be sent, because the client never opens its flow-control window.
STALLED_CALL = (
    h2.PREFACE
    + SettingsFrame(settings={SettingsFrame.INITIAL_WINDOW_SIZE: 0}).serialize()
    + h2.call(1, b"/etcdserverpb.Maintenance/Status")
    + h2.frame(h2.DATA, h2.END_STREAM, 1, bytes(5))
)


def queued_leases(url: str) -> list[str]:
    found = post(url, "/v3/kv/range", {"key": b64("n/"), "range_end": b64("n0")})
    return [item["lease"] for item in found["kvs"]]


@pytest.mark.parametrize("other_client", [h2.GREETING, STALLED_CALL], ids=["idle", "stalled"])
def test_the_lock_waiters_of_a_stopping_node_leave_the_queue(
    tmp_path: Path, other_client: bytes
) -> None:
    with ThreadPoolExecutor() as pool, EtcdLike(tmp_path) as etcds, ExitStack() as stack:
        etcds.place("a")
        etcds.start("a", "--unsafe-no-fsync")
        etcds.wait_healthy("a")
        url = etcds.clients["a"]
        calls = stack.enter_context(closing(Calls(url)))
        stack.enter_context(h2.connect(int(url.rpartition(":")[2]), other_client))
        for lease in (1, 2, 3):
            post(url, "/v3/lease/grant", {"ID": lease, "TTL": 600})
        post(url, "/v3/lock/lock", {"name": NAME, "lease": 1})
        waiters = [
            pool.submit(post, url, "/v3/lock/lock", {"name": NAME, "lease": 2}),
            pool.submit(calls.call, "v3lockpb.Lock.Lock", {"name": NAME, "lease": 3}),
        ]
        eventually("both clients wait", lambda: len(queued_leases(url)) == 3)
        assert etcds.stop("a") == 0
        etcds.start("a")
        etcds.wait_healthy("a")
        assert queued_leases(url) == ["1"]
        assert [waiter.result()["code"] for waiter in waiters] == [Status.UNAVAILABLE] * 2
