"""No encoding changes without its version number. See docs/internals/extending.md."""

import json
from pathlib import Path
from typing import get_args

import msgpack
import pytest

from integration.compatibility import history
from integration.compatibility.formats import FORMATS, GOLDEN, Example, golden_file
from metastore.engines.state import decode_entry
from metastore.transport.protocol import schema
from metastore.transport.protocol.operations import InternalOperation, with_nested

pytestmark = pytest.mark.smoke
ADVICE = "see docs/internals/extending.md#changing-a-format"


def contains(now: object, before: object) -> bool:
    if isinstance(now, dict) and isinstance(before, dict):
        return all(key in now and contains(now[key], value) for key, value in before.items())
    return now == before


def is_compatible(example: Example, golden: dict) -> bool:
    if example.allows_new_keys:
        return contains(json.loads(example.data), json.loads(bytes.fromhex(golden["hex"])))
    if example.read_reply is None:
        return example.to_json() == golden
    # A reply may get further fields, as long as a client can still read the reply without them.
    data, fields = bytes.fromhex(golden["hex"]), golden.get("fields", [])
    example.read_reply(data)
    before, now = msgpack.unpackb(data), msgpack.unpackb(example.data)
    return now[: len(before)] == before and example.fields[: len(fields)] == fields


@pytest.mark.parametrize("name", FORMATS)
def test_a_format_changes_only_with_its_version(name: str, tmp_path: Path) -> None:
    assert golden_file(name).exists(), f"{golden_file(name)} is missing; {ADVICE}"
    golden = json.loads(golden_file(name).read_text())
    examples = {example.name: example for example in FORMATS[name].examples(tmp_path)}
    changed = golden.keys() ^ examples.keys()
    changed |= {
        key for key in golden.keys() - changed if not is_compatible(examples[key], golden[key])
    }
    assert not changed, f"{sorted(changed)} changed, but {FORMATS[name].constant} did not; {ADVICE}"


@pytest.mark.parametrize("file", sorted(GOLDEN.glob("*/rules-*")), ids=lambda file: file.stem)
def test_a_new_cluster_version_keeps_the_rules_of_earlier_ones(file: Path, tmp_path: Path) -> None:
    values = {example.name: example.to_json() for example in FORMATS["rules"].examples(tmp_path)}
    assert contains(values, json.loads(file.read_text())), ADVICE


@pytest.mark.parametrize("file", sorted(GOLDEN.glob("*/operations-*")), ids=lambda file: file.stem)
def test_a_new_cluster_version_keeps_the_operations_of_earlier_ones(
    file: Path, tmp_path: Path
) -> None:
    """Logs and older clients still contain them."""
    examples = {example.name: example for example in FORMATS["operations"].examples(tmp_path)}
    for name, golden in json.loads(file.read_text()).items():
        if examples[name].read_reply is not None:
            assert is_compatible(examples[name], golden), name
        elif name != "flags":
            assert examples[name].data.hex() == golden["hex"], name


def test_the_history_uses_every_operation_that_changes_the_state() -> None:
    used = set()
    for entry in history.entries():
        requests, internal, _ = decode_entry(entry)
        for operations in [internal[1]] if internal else requests:
            used.update(map(type, with_nested(operations)))
    kinds = get_args(schema.StoreOperation | InternalOperation)
    assert {kind for kind in kinds if kind.is_read is not True} <= used
