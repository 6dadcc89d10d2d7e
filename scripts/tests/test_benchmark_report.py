"""The page of benchmark results, and the comparison with recorded results."""

from pathlib import Path

from benchmark import h2, report
from benchmark.pages import tables
from benchmark.programs import rows
from environment import ROOT

PAGES = ("README.md", "docs/benchmarks/README.md")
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


def _pages(results: tables.Results, folder: Path) -> list[str]:
    """Returns the README and the page of the benchmarks, as they are written from the results."""
    (folder / "docs" / "benchmarks").mkdir(parents=True)
    (folder / "README.md").write_text((ROOT / "README.md").read_text())
    tables.write(results, folder)
    return [(folder / name).read_text() for name in PAGES]


def test_the_pages_contain_the_stored_results(tmp_path: Path) -> None:
    current = [(ROOT / name).read_text() for name in PAGES]
    assert _pages(report.read(), tmp_path) == current, "run `scripts/bench pages`"


def test_the_best_replicated_system_is_bold_and_a_missing_one_is_named(tmp_path: Path) -> None:
    samples = {
        "MetaStore": [1, 20, 900],
        "etcd, python-etcd3": [1234],
        "etcd, aetcd": [700],
        "Redis, redis-py": [5000],
    }
    results = report.read()
    results["programs"]["rows"] = dict.fromkeys(rows.ROWS, samples)
    results["programs"]["skipped"] = ["ZooKeeper is not installed."]
    readme, page = _pages(results, tmp_path)
    assert "|  | MetaStore | etcd | Redis |" in readme
    assert f"| {rows.PUT} | 20 | **1,230** | 5,000 |" in readme
    assert f"| {rows.CRASH} | **20** | 700 | 5,000 |" in readme
    assert "ZooKeeper is not installed." in page


def test_large_values_are_encoded_as_protobuf() -> None:
    from metastore.etcd.protocol.messages import rpc

    request = rpc.PutRequest.FromString(h2.message("put", 64 << 10)[5:])
    assert (request.key, len(request.value)) == (h2.KEY, 64 << 10)
