"""The messages match the .proto files, and do not conflict with those of an etcd client."""

from pathlib import Path

import pytest
from google.protobuf import descriptor_pool

from integration import ROOT
from metastore.etcd.protocol import messages


@pytest.mark.extended
def test_the_descriptor_file_is_up_to_date_with_the_proto_files(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.syspath_prepend(ROOT / "scripts" / "support")
    import compile_protocol

    made = tmp_path / messages.DESCRIPTORS
    assert compile_protocol.compile_to(made) == 0
    kept = compile_protocol.FOLDER / messages.DESCRIPTORS
    assert made.read_bytes() == kept.read_bytes(), "run python3 scripts/support/compile_protocol.py"


def test_the_messages_are_not_in_the_default_descriptor_pool() -> None:
    file = messages.pool.FindFileContainingSymbol("etcdserverpb.KV")
    assert descriptor_pool.Default() is not file.pool
