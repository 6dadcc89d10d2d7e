"""The same log gives the same state in every release. See docs/internals/extending.md.

test_encodings.py compares the values in rules.py with their golden file.
"""

import ast
import json
from importlib import import_module
from pathlib import Path

import pytest

from integration.compatibility import golden_log
from metastore.engines import state
from metastore.engines.snapshots.digests import DIGEST_FORMAT
from metastore.transport.protocol import rules

pytestmark = pytest.mark.smoke
ADVICE = "see docs/internals/extending.md#changing-a-rule"

# The other numbers in the code of the state machine, by the reason why they are not in rules.py.
NOT_RULES = {
    "when a node pauses": """
        COMPACT_AT_ONCE_CHANGES DELETED_AT_ONCE DELETED_BYTE_PACE DELETE_PACE
        LOOKUP_PACE OPERATION_PACE SEARCH_PACE SORTED_AT_ONCE VISITED_AT_ONCE""",
    "when a node takes a snapshot": """
        CHANGE_NS COMPOUND_OPERATION_NS ENTRY_BYTE_NS ENTRY_DISK_BYTES ENTRY_MEMORY_BYTES ENTRY_NS
        LOAD_BYTE_NS LOAD_RECORD_NS OPERATION_NS ROW_BYTES WRITE_BYTE_NS WRITE_NS
        WRITE_RECORD_NS""",
    "how a node finds or caches a result": """
        BOUNDS_BYTES_MAX CALLERS_MAX EVENTS_MAX FEW_CHANGES FEW_KEYS LISTED_KEYS_MAX RANGES_MAX
        REVISIONS_MAX CACHED_KEYS_MAX KEYS_AT_ONCE LOADED_AT_ONCE""",
    "checked before the log": """
        CHANGES_MAX PRIORITY_MAX TEXT_CHARACTERS_MAX _NESTED_TXN_ITEMS""",
    "only for read-only requests": "FREE_COUNTS PEEK_WORK_MAX",
    "only in messages": "CROWDED_SHARE PROBLEM_CHARACTERS_MAX SHOWN_BYTES_MAX",
    "part of a layout or an encoding": """
        CREATE FIRST_VERSION IGNORES KEY LEASE MOD RANK_DIGITS VALUE VERSION _HAS_STAMP _IS_IMPLICIT
        KEY_OFFSET _NO_REVISION _SEQUENCE_MAX _TXN_CODE _U64""",
}


@pytest.mark.parametrize("engine", ["memory", "rocksdb"])
@pytest.mark.parametrize("part", golden_log.PARTS)
def test_the_golden_log_gives_the_known_replies_and_digest(
    part: str, engine: str, tmp_path: Path
) -> None:
    results = golden_log.results_of(part, engine, tmp_path)
    assert results == json.loads(golden_log.RESULTS_FILE.read_text())[part], ADVICE
    for file in golden_log.RESULTS_FILE.parent.glob(f"*-digest-{DIGEST_FORMAT}.json"):
        assert results == json.loads(file.read_text()).get(part, results), f"{file.name}: {ADVICE}"


def numbers_in(name: str, visited: set[str]) -> set[str]:
    """Returns the numeric constants that a module defines, and those of the engines' and the
    protocol's modules that it imports."""
    if name in visited or not name.startswith(("metastore.engines", "metastore.transport.proto")):
        return set()
    visited.add(name)
    module, found = import_module(name), set()
    for statement in ast.parse(Path(module.__file__ or "").read_text()).body:
        if isinstance(statement, ast.ImportFrom):
            for alias in statement.names:
                value = getattr(module, alias.asname or alias.name)
                source = value.__name__ if type(value) is type(module) else statement.module
                found |= numbers_in(source or "", visited)
        elif isinstance(statement, ast.Assign | ast.AnnAssign):
            names = (one for one in ast.walk(statement) if isinstance(one, ast.Name))
            assigned = (one.id for one in names if isinstance(one.ctx, ast.Store))
            found |= {one for one in assigned if type(vars(module).get(one)) in (int, float)}
    return found


def test_a_constant_of_the_state_machine_is_a_rule_or_is_declared_not_to_be() -> None:
    declared = set(" ".join(NOT_RULES.values()).split())
    assert numbers_in(state.__name__, visited={rules.__name__}) == declared, ADVICE
