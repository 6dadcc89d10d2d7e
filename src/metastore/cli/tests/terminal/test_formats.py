"""The option -o: the same data as a table, as JSON and as YAML."""

import json
from collections.abc import Callable
from typing import Any

import pytest
import yaml
from click.testing import Result

from metastore.cli.terminal import printing

type Run = Callable[..., Result]
LOADERS: dict[str, Callable[[str], Any]] = {"json": json.loads, "yaml": yaml.safe_load}
both_formats = pytest.mark.parametrize("output", ["json", "yaml"])


@both_formats
def test_results_of_writes_contain_the_revision_and_the_previous_pairs(
    run: Run, output: str
) -> None:
    def loaded(*arguments: str) -> Any:
        return LOADERS[output](run(*arguments, "-o", output).stdout)

    assert loaded("put", "a", "1") == {"revision": 2}
    item = {"version": 1, "create_revision": 2, "mod_revision": 2, "lease": "0"}
    item |= {"key": "a", "value": "1"}
    assert loaded("put", "a", "2", "--prev") == {"revision": 3, "previous": item}
    assert loaded("get", "a", "--count-only") == {"count": 1}
    deleted = loaded("del", "a", "--prev")
    assert (deleted["deleted"], [entry["value"] for entry in deleted["previous"]]) == (1, ["2"])


def test_many_keys_are_json_lines_or_one_yaml_list(run: Run) -> None:
    run("put", "a", "no")
    run("put", "b", b"\xff".decode(errors="surrogateescape"))
    lines = run("get", "", "--prefix", "-o", "json").stdout.splitlines()
    items = yaml.safe_load(run("get", "", "--prefix", "-o", "yaml").stdout)
    assert items == list(map(json.loads, lines))
    # "no" must remain a text, which YAML would otherwise read as false.
    assert [item.get("value", item.get("value_base64")) for item in items] == ["no", "/w=="]


def test_without_pyyaml_the_error_says_how_to_install_it(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(printing, "find_spec", lambda name: None)
    refused = run("status", "-o", "yaml")
    assert refused.exit_code == 2
    assert "pip install PyYAML" in refused.stderr
    assert run("status", "-o", "json").exit_code == 0


def test_a_stream_has_no_yaml(run: Run) -> None:
    assert "'yaml' is not one of 'table', 'json'" in run("watch", "a", "-o", "yaml").stderr
    refused = run("status", "--watch", "-o", "yaml")
    assert (refused.exit_code, "use -o json" in refused.stderr) == (2, True)
