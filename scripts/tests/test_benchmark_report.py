"""The page of benchmark results, and the comparison with recorded results."""

from benchmark import h2, report

RECORDED = {
    "puts": {"memory": [90.0, 100.0, 300.0], "rocksdb": [50.0] * 3, "etcd": [100.0] * 3},
    "gRPC puts": {"gateway": [50.0], "etcd": [100.0]},
    "watch events": {"memory": [7.0], "rocksdb": [5.0]},
}


def test_only_a_ratio_far_below_the_recorded_one_is_reported() -> None:
    found = {
        "puts": {"memory": [85.0], "rocksdb": [39.0], "etcd": [100.0]},
        "gRPC puts": {"gateway": [500.0], "etcd": [1000.0]},  # the whole machine is faster
        "a new row": {"memory": [1.0], "etcd": [100.0]},
    }
    assert report.worse_ratios(RECORDED, found) == ["puts, rocksdb: 0.39 x etcd, recorded 0.50 x"]


def test_only_a_row_far_below_the_earlier_commit_is_reported() -> None:
    samples = {"memory": [85.0], "earlier memory": [100.0], "rocksdb": [39.0]}
    found = {"puts": samples | {"earlier rocksdb": [50.0]}}
    assert report.slower_rows(found) == ["puts, rocksdb: 0.78 x the earlier commit"]


def test_large_values_are_encoded_as_protobuf() -> None:
    from metastore.api.protocol.messages import rpc

    request = rpc.PutRequest.FromString(h2.message("put", 64 << 10)[5:])
    assert (request.key, len(request.value)) == (h2.KEY, 64 << 10)
