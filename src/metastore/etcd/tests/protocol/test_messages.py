"""The messages match the .proto files, and do not conflict with those of an etcd client."""

from pathlib import Path

import compile_protocol
from google.protobuf import descriptor_pool

from metastore.etcd.calls import methods
from metastore.etcd.protocol import messages


def test_the_descriptor_file_is_up_to_date_with_the_proto_files(tmp_path: Path) -> None:
    made = tmp_path / messages.DESCRIPTORS
    assert compile_protocol.compile_to(made) == 0
    kept = compile_protocol.FOLDER / messages.DESCRIPTORS
    assert made.read_bytes() == kept.read_bytes(), "run python3 scripts/compile_protocol.py"


def test_a_message_is_encoded_with_the_etcd_field_numbers_and_decoded_unchanged() -> None:
    request = messages.rpc.RangeRequest(key=b"a", range_end=b"b", limit=3, sort_order=2)
    data = request.SerializeToString()
    assert data == b"\x0a\x01a\x12\x01b\x18\x03\x28\x02"
    assert messages.rpc.RangeRequest.FromString(data) == request
    assert messages.rpc.AlarmType_CORRUPT == 2


def test_the_messages_are_not_in_the_default_descriptor_pool() -> None:
    for service in messages.SERVICES:
        assert messages.pool.FindServiceByName(service).methods
    file = messages.pool.FindFileContainingSymbol("etcdserverpb.KV")
    assert descriptor_pool.Default() is not file.pool


def test_the_methods_of_a_service_are_listed_with_their_paths() -> None:
    class Locks:
        async def lock(self) -> None: ...
        async def unlock(self) -> None: ...

    found = list(methods([("v3lockpb.Lock", Locks())]))
    assert [(method.path, method.takes_stream, method.sends_stream) for method in found] == [
        ("/v3lockpb.Lock/Lock", False, False),
        ("/v3lockpb.Lock/Unlock", False, False),
    ]
