"""Reads the memory limits from copies of the files that Linux provides."""

from pathlib import Path

import pytest

from metastore.base.system import cgroup_memory_limits, cgroup_neighbor_bytes

V1, V2 = "cgroup cgroup rw,memory", "cgroup2 cgroup2 rw,nsdelegate"
NONE_IN_V1 = "9223372036854771712\n"


@pytest.mark.parametrize(
    ("group", "root", "kind", "files"),
    [
        ("0::/", "/", V2, {"memory.max": "500\n", "memory.high": "max\n"}),
        ("0::/a/b", "/", V2, {"a/memory.max": "500\n", "a/b/memory.max": "max\n"}),
        ("0::/a", "/", V2, {"a/memory.high": "500\n", "other/memory.max": "1\n"}),
        ("4:memory:/a\n0::/b", "/", V1, {"a/memory.limit_in_bytes": "500\n"}),
        ("4:cpu,memory:/docker/a/b", "/docker/a", V1, {"b/memory.limit_in_bytes": "500\n"}),
        (
            "4:memory:/",
            "/docker/a",
            V1,
            {
                "memory.limit_in_bytes": NONE_IN_V1,
                "memory.stat": "rss 1\nhierarchical_memory_limit 500\n",
            },
        ),
    ],
)
def test_the_lowest_limit_of_a_cgroup_and_its_ancestors_is_found(
    tmp_path: Path, group: str, root: str, kind: str, files: dict[str, str]
) -> None:
    (tmp_path / "cgroup").write_text(f"9:name=systemd:/other\n{group}\n")
    (tmp_path / "mountinfo").write_text(f"40 36 0:36 {root} {tmp_path}/fs rw shared:9 - {kind}\n")
    for name, text in files.items():
        (path := tmp_path / "fs" / name).parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
    assert min(cgroup_memory_limits(tmp_path)) == 500


def test_a_system_without_cgroups_has_no_limits(tmp_path: Path) -> None:
    assert cgroup_memory_limits(tmp_path) == []


@pytest.mark.parametrize("line", ["anon 5120", "total_rss 5120"])
def test_the_memory_of_neighbors_excludes_the_page_cache_and_this_process(
    tmp_path: Path, line: str
) -> None:
    (tmp_path / "cgroup").write_text("0::/\n")
    (tmp_path / "mountinfo").write_text(f"1 1 0:1 / {tmp_path} rw - cgroup2 cgroup2 rw\n")
    (tmp_path / "status").write_text("VmRSS:\t 9 kB\nRssAnon:\t 2 kB\n")
    assert cgroup_neighbor_bytes(tmp_path) == 0
    (tmp_path / "memory.stat").write_text(f"file 900000\n{line}\nanon_thp 0\n")
    assert cgroup_neighbor_bytes(tmp_path) == 3072
