"""Checks the imports of the commands in scripts/, which otherwise fail only when a command runs."""

import ast
from importlib import import_module

import pytest

from scripts.support.tidy import COMMANDS, ROOT

NEED_AN_EXTRA = {"plots"}  # matplotlib is only in the extra `bench`


@pytest.mark.parametrize("command", COMMANDS)
def test_everything_that_a_command_imports_exists(
    command: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.syspath_prepend(ROOT / "scripts")  # as Python does when it runs the command
    for node in ast.walk(ast.parse((ROOT / command).read_text())):
        if isinstance(node, ast.Import):
            for imported in node.names:
                import_module(imported.name)
        elif isinstance(node, ast.ImportFrom):
            module = import_module(node.module or "")
            for name in node.names:
                if not hasattr(module, name.name) and name.name not in NEED_AN_EXTRA:
                    import_module(f"{node.module}.{name.name}")
