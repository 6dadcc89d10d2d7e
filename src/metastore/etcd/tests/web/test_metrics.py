"""/metrics: values of the node with the names of etcd, and counted calls."""

import pytest
from prometheus_client.parser import text_string_to_metric_families

from metastore.etcd.calls import ApiError, Status
from metastore.etcd.protocol.messages import rpc
from metastore.etcd.tests.web.web_serving import Served

type Samples = dict[tuple[str, frozenset[tuple[str, str]]], float]


def samples_of(text: str) -> Samples:
    return {
        (sample.name, frozenset(sample.labels.items())): sample.value
        for family in text_string_to_metric_families(text)
        for sample in family.samples
    }


async def samples(one: Served) -> Samples:
    answer = await one.get("/metrics")
    assert answer.headers["Content-Type"] == "text/plain; version=0.0.4; charset=utf-8"
    return samples_of(answer.body.decode())


def named(found: Samples, name: str, **labels: str) -> float:
    return found[name, frozenset(labels.items())]


NUMBERS = {
    "etcd_server_has_leader": 1,
    "etcd_server_is_leader": 1,
    "etcd_server_is_learner": 0,
    "etcd_server_leader_changes_seen_total": 3,
    "etcd_server_proposals_committed_total": 31,
    "etcd_server_proposals_applied_total": 30,
    "etcd_server_proposals_pending": 6,
    "etcd_server_quota_backend_bytes": 2_000_000,
    "etcd_mvcc_db_total_size_in_bytes": 500,
    "etcd_mvcc_db_total_size_in_use_in_bytes": 500,
    "metastore_quota_used_bytes": 400,
    "etcd_debugging_mvcc_keys_total": 3,
    "etcd_debugging_mvcc_current_revision": 9,
    "etcd_debugging_mvcc_compact_revision": 4,
    "etcd_debugging_mvcc_watcher_total": 2,
}


async def test_the_metrics_of_the_node_have_the_names_of_etcd(one: Served) -> None:
    found = await samples(one)
    for name, value in NUMBERS.items():
        assert named(found, name) == value, name
    assert named(found, "etcd_server_id", server_id="ff") == 1
    assert named(found, "etcd_cluster_version", cluster_version="3.6") == 1
    fsync = "etcd_disk_wal_fsync_duration_seconds"
    for bound, count in (("0.001", 4), ("0.002", 6), ("+Inf", 7)):
        assert named(found, f"{fsync}_bucket", le=bound) == count
    assert named(found, f"{fsync}_count") == 7
    assert named(found, f"{fsync}_sum") == 0.007


@pytest.mark.linux  # prometheus_client reads these metrics from /proc
async def test_the_metrics_describe_the_process(one: Served) -> None:
    found = await samples(one)
    assert named(found, "process_resident_memory_bytes") > 0


async def test_an_empty_store_has_sizes_that_alert_rules_can_divide_by(one: Served) -> None:
    assert one.node.scripted_status is not None
    one.node.scripted_status["store"] = {"revision": 1, "size_bytes": 0}
    found = await samples(one)
    assert named(found, "etcd_mvcc_db_total_size_in_bytes") == 1
    assert named(found, "etcd_mvcc_db_total_size_in_use_in_bytes") == 1
    assert named(found, "metastore_quota_used_bytes") == 0


async def test_without_a_reply_of_the_node_the_metrics_report_no_leader_and_no_node_values(
    one: Served,
) -> None:
    one.node.scripted_status = None
    found = await samples(one)
    assert named(found, "etcd_server_has_leader") == 0
    for name in NUMBERS.keys() - {"etcd_server_has_leader"}:
        assert not [one for one, _ in found if one == name], name
    assert [one for one, _ in found if one == "etcd_server_version"]


async def test_metrics_that_the_node_does_not_report_are_omitted(one: Served) -> None:
    assert one.node.scripted_status is not None
    one.node.scripted_status.update(counters={}, histograms={})
    status, _, text = await one.get("/metrics")
    assert status == 200
    for name in (b"etcd_server_proposals_pending", b"etcd_disk_wal_fsync"):
        assert name not in text


async def test_calls_are_counted_by_method_and_code_and_their_bytes_too(one: Served) -> None:
    put = {"grpc_service": "etcdserverpb.KV", "grpc_method": "Put", "grpc_type": "unary"}
    zero = await samples(one)
    assert named(zero, "grpc_server_handled_total", **put, grpc_code="OK") == 0
    await one.ask("/v3/kv/put", '{"key":"YQ=="}')
    one.fakes.fault = ApiError(Status.INVALID_ARGUMENT, "etcdserver: no")
    await one.ask("/v3/kv/put", '{"key":"YQ=="}')
    one.fakes.fault = None
    await one.ask("/v3/lease/keepalive", '{"ID":"7"}{"ID":"7"}')
    found = await samples(one)
    assert named(found, "grpc_server_started_total", **put) == 2
    assert named(found, "grpc_server_handling_seconds_bucket", **put, le="+Inf") == 2
    for code in ("OK", "InvalidArgument"):
        assert named(found, "grpc_server_handled_total", **put, grpc_code=code) == 1
    kept = {
        **{"grpc_service": "etcdserverpb.Lease", "grpc_method": "LeaseKeepAlive"},
        "grpc_type": "bidi_stream",
    }
    assert named(found, "grpc_server_handled_total", **kept, grpc_code="OK") == 1
    received, sent = (f"etcd_network_client_grpc_{way}_bytes_total" for way in ("received", "sent"))
    request = rpc.PutRequest(key=b"a").ByteSize()
    beat = rpc.LeaseKeepAliveRequest(ID=7).ByteSize()
    assert named(found, received) == 2 * request + 2 * beat
    assert named(found, sent) == 2 * rpc.LeaseKeepAliveResponse(ID=7, TTL=60).ByteSize()


async def test_a_call_whose_client_disconnected_is_counted_as_cancelled(one: Served) -> None:
    client = await one.connect()
    client.request("/v3/kv/range", '{"key":"d2FpdA=="}')
    await one.fakes.is_waiting.wait()
    await client.close()
    await one.fakes.is_ended.wait()
    ranged = {"grpc_service": "etcdserverpb.KV", "grpc_method": "Range", "grpc_type": "unary"}
    found = await samples(one)
    assert named(found, "grpc_server_handled_total", **ranged, grpc_code="Canceled") == 1


async def test_successful_and_failed_health_checks_are_counted(one: Served) -> None:
    await one.get("/health")
    one.node.scripted_status = None
    await one.get("/health")
    await one.get("/health")
    found = await samples(one)
    assert named(found, "etcd_server_health_success") == 1
    assert named(found, "etcd_server_health_failures") == 2
