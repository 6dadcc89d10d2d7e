"""The messages match the .proto files, and do not conflict with those of an etcd client."""

import subprocess
import sys
from pathlib import Path

import pytest
from google.protobuf import descriptor_pool

from integration import ROOT
from metastore.etcd.protocol import messages


@pytest.mark.extended
def test_the_generated_files_are_up_to_date_with_the_proto_files(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.syspath_prepend(ROOT / "scripts" / "support")
    import compile_protocol

    def generated(folder: Path) -> dict[str, bytes]:
        paths = (folder / messages.DESCRIPTORS, *folder.glob("*.pyi"))
        return {path.name: path.read_bytes() for path in paths}

    compile_protocol.compile_to(tmp_path)
    committed = generated(compile_protocol.FOLDER)
    assert generated(tmp_path) == committed, "run python3 scripts/support/compile_protocol.py"


@pytest.mark.extended
def test_mypy_finds_misspelt_fields(tmp_path: Path) -> None:
    program = """
from metastore.etcd.protocol.messages import rpc

rpc.PutRequest().kye
rpc.PutResponse().prev_kv.vaule = b""
rpc.StatusResponse(laeder=1)
"""
    (tmp_path / "service.py").write_text(program)
    command = (sys.executable, "-m", "mypy", tmp_path / "service.py")
    report = subprocess.run(command, cwd=ROOT, capture_output=True, text=True).stdout
    for field in ("kye", "vaule", "laeder"):
        assert f'"{field}"' in report


def test_the_messages_are_not_in_the_default_descriptor_pool() -> None:
    file = messages.pool.FindFileContainingSymbol("etcdserverpb.KV")
    assert descriptor_pool.Default() is not file.pool
