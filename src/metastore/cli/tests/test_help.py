"""The help texts, the manual page, the completion of the shells and the option -o hold for every
command, also for commands that are added later."""

import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from enum import IntEnum
from pathlib import Path

import click
import pytest
from click.testing import CliRunner

from metastore.cli import manual
from metastore.cli.exit_codes import ExitCode
from metastore.cli.main import cli
from metastore.cli.terminal.printing import make_table, table_text
from metastore.node.exit_codes import NodeExitCode

ROOT = Path(__file__).resolve().parents[4]
GUIDE = ROOT / "docs" / "operations"
WIDTHS = (80, 120)
# Commands without -o. They only confirm what they did, and the exit code says the same.
CONFIRMING = {
    "compact",
    "transfer",
    "lease revoke",
    "convert",
    "restore",
    "recover",
    "load",
    *(f"member {name}" for name in ("add", "promote", "remove", "update", "replace")),
    *(f"secret {name}" for name in ("create", "rotate", "finish")),
    "local",
    "stop",
    "serve",
    "gateway",
    "etcd",  # run nodes; `local` writes cluster.json
    "dump",  # always prints JSON lines, which `load` reads
    "token create",  # prints one URL
    "token revoke",
    "dashboard",  # serves a page
    "ready",  # prints one line
}


def commands(
    group: click.Group = cli, parent: click.Context | None = None
) -> Iterator[tuple[str, click.Command, click.Context]]:
    """Yields (words after "metastore", command, context) of every command and group."""
    context = parent or click.Context(cli, info_name="metastore")
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        assert command is not None
        inner = click.Context(command, parent=context, info_name=name)
        yield inner.command_path.removeprefix("metastore "), command, inner
        if isinstance(command, click.Group):
            yield from commands(command, inner)


ALL = [pytest.param(command, context, id=name) for name, command, context in commands()]
every_command = pytest.mark.parametrize(("command", "context"), ALL)


@pytest.mark.parametrize("width", WIDTHS)
@every_command
def test_no_help_text_is_wider_than_the_terminal(
    command: click.Command, context: click.Context, width: int
) -> None:
    context = click.Context(
        command, parent=context.parent, info_name=context.info_name, terminal_width=width
    )
    for line in command.get_help(context).splitlines():
        assert len(line) <= width


@every_command
def test_every_command_that_prints_data_has_the_option_o(
    command: click.Command, context: click.Context
) -> None:
    name = context.command_path.removeprefix("metastore ")
    options = {text for option in command.params for text in option.opts}
    assert "--json" not in options
    if not isinstance(command, click.Group):
        assert ({"-o", "--output"} <= options) == (name not in CONFIRMING), (
            "a command needs either `output_option` or an entry in CONFIRMING"
        )


def test_a_wide_table_is_not_cut_in_a_dumb_terminal(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TERM", "dumb")
    monkeypatch.setenv("FORCE_COLOR", "1")  # rich then assumes a terminal
    monkeypatch.delenv("LINES", raising=False)
    assert "a" * 100 in table_text(make_table(["address"], [["a" * 100]]), 200)


@pytest.mark.parametrize("command", [["get", "a"], ["member", "list"]])
def test_a_common_option_after_the_command_gets_a_hint(command: list[str]) -> None:
    misplaced = CliRunner().invoke(cli, [*command, "--endpoints", "tcp://127.0.0.1:1"])
    assert misplaced.exit_code == ExitCode.USAGE
    assert f"before the command: metastore --endpoints … {command[0]} …" in misplaced.stderr
    unknown = CliRunner().invoke(cli, [*command, "--colour"])
    assert "No such option" in unknown.stderr


@pytest.mark.parametrize(
    ("line", "words"),
    [
        ("--endpoints other ready", "`ready` does not take --endpoints"),
        ("--dir . serve --help", "`serve` does not take --dir"),
        ("--cluster . local --help", "`local` does not take --cluster"),
        ("--secret-file a local --help", "`local` does not take --secret-file"),
        ("--secret-file a serve --secret-file b", "given twice"),
        ("--secret-file= serve", "--secret-file is empty"),
        ("--secret-file no-such-secret ready --data-dir data", "no-such-secret"),
        ("--endpoints other --timeout 1 inspect", "`inspect` ignores --endpoints, --timeout"),
        ("--endpoints other doctor no-such-folder", "ignores --endpoints"),
        ("ready --endpoints other", "No such option"),
    ],
)
def test_no_global_option_is_ignored_silently(line: str, words: str) -> None:
    assert words in CliRunner().invoke(cli, line.split()).stderr


def test_the_guide_names_every_command() -> None:
    guide = (GUIDE / "commands.md").read_text()
    names = cli.list_commands(click.Context(cli))
    assert [name for name in names if not re.search(rf"(`|metastore ){name}\b", guide)] == []


@pytest.mark.parametrize(
    ("page", "codes"), [("commands.md", ExitCode), ("monitoring.md", NodeExitCode)]
)
def test_the_guide_explains_every_exit_code(page: str, codes: type[IntEnum]) -> None:
    last_table = (GUIDE / page).read_text().rpartition("| Exit code |")[2].partition("\n\n")[0]
    assert {*map(int, re.findall(r"^\| (\d+) \|", last_table, re.MULTILINE))} == {*codes}


def test_the_manual_page_is_up_to_date() -> None:
    assert (ROOT / "docs" / "metastore.1").read_text() == manual.page()


@pytest.mark.extended
@pytest.mark.skipif(shutil.which("groff") is None, reason="groff is not installed")
def test_the_manual_page_has_no_formatting_error() -> None:
    command = ["groff", "-man", "-ww", "-z", "-Kutf8", str(ROOT / "docs" / "metastore.1")]
    done = subprocess.run(command, capture_output=True, text=True, check=True)
    assert done.stderr == ""


# Each script loads the completion as the guide describes, and completes each line of its input.
BASH = """
eval "$(_METASTORE_COMPLETE=bash_source metastore)"
compopt() { :; }  # bash has it only while the user types
while read -ra COMP_WORDS; do
    COMP_CWORD=$((${#COMP_WORDS[@]} - 1)) COMPREPLY=()
    _metastore_completion metastore < /dev/null
    echo "${COMPREPLY[@]}"
done
"""
ZSH = """
compdef() { :; }
eval "$(_METASTORE_COMPLETE=zsh_source metastore)"
_describe() { print -r -- ${completions_with_descriptions%%:*}; }
compadd() { print -r -- $completions; }
while read -rA words; do CURRENT=$#words; _metastore_completion; done
"""
FISH = """
_METASTORE_COMPLETE=fish_source metastore | source
while read line; echo (complete -C $line | string split -f1 \\t); end
"""


@pytest.mark.extended
def test_the_package_runs_as_a_module_under_the_name_of_the_command() -> None:
    text = subprocess.check_output([sys.executable, "-m", "metastore", "--help"], text=True)
    assert text.startswith("Usage: metastore [OPTIONS]")


@pytest.mark.extended
@pytest.mark.parametrize(("shell", "script"), [("bash", BASH), ("zsh", ZSH), ("fish", FISH)])
def test_shells_complete_commands_and_options(shell: str, script: str, tmp_path: Path) -> None:
    if shutil.which(shell) is None:
        pytest.skip(f"{shell} is not installed")
    if shell == "bash" and subprocess.run([shell, "-c", "((BASH_VERSINFO < 4))"]).returncode == 0:
        pytest.skip("click does not complete in the old bash of macOS")
    program = tmp_path / "metastore"
    command = f"{sys.executable} -m metastore.cli.main"
    program.write_text(f'#!/bin/sh\nexec {command} "$@"\n')
    program.chmod(0o755)
    lines = {"metastore sta": "status", "metastore get --level l": "linearizable local"}
    if shell == "bash":  # the shells differ only in the format of words with and without a help
        lines |= {"metastore member re": "remove", "metastore serve --data": "--data-dir"}
    done = subprocess.run(
        [shell, "-c", script],
        input="\n".join(lines) + "\n",
        env=os.environ | {"PATH": f"{tmp_path}:{os.environ['PATH']}", "HOME": str(tmp_path)},
        capture_output=True,
        text=True,
        timeout=120,
    )
    # Fish sorts the words.
    found = [sorted(line.split()) for line in done.stdout.splitlines()]
    assert found == [sorted(words.split()) for words in lines.values()], done.stderr


@pytest.mark.extended
def test_completing_a_command_name_imports_no_subcommand() -> None:
    code = (
        "import sys, click\n"
        "from metastore.cli.main import cli\n"
        "context = click.Context(cli)\n"
        "assert [item.value for item in cli.shell_complete(context, 'sta')] == ['status']\n"
        "sys.exit('metastore.cli.cluster.status' in sys.modules)\n"
    )
    subprocess.run([sys.executable, "-c", code], check=True)


@pytest.mark.extended
def test_the_help_of_all_commands_needs_no_extra() -> None:
    code = (
        "import sys\n"
        "extras = 'aiohttp bcrypt google hpack hyperframe jwt rocksdict yaml'.split()\n"
        "sys.modules.update(dict.fromkeys(extras))\n"  # an import of them then fails
        "from metastore.cli import manual\n"
        "manual.page()\n"
    )
    subprocess.run([sys.executable, "-c", code], check=True)


@pytest.mark.extended
@pytest.mark.parametrize("package", ["google.protobuf", "hpack", "hyperframe"])
def test_the_gateway_command_names_a_missing_package_and_its_extra(package: str) -> None:
    code = f"import sys; sys.modules[{package!r}] = None; import metastore.cli.main as m; m.main()"
    command = [sys.executable, "-c", code, "gateway", "--node", "127.0.0.1"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert f"{package} is not installed; pip install 'metastore-raft[etcd]'" in done.stderr


def test_the_options_of_serve_are_completed_for_doctor_but_not_listed() -> None:
    _, doctor, context = next(found for found in commands() if found[0] == "doctor")
    assert [item.value for item in doctor.shell_complete(context, "--quota")] == ["--quota-bytes"]
    assert "--quota-bytes" not in doctor.get_help(context)


def test_a_secret_in_place_of_an_option_is_not_repeated_in_the_error() -> None:
    refused = CliRunner().invoke(cli, ["serve", "ab" * 32])
    assert refused.exit_code == ExitCode.USAGE
    assert "(<secret>)" in refused.stderr


@pytest.mark.extended
def test_a_command_runs_with_the_garbage_collector_that_its_imports_have_paused() -> None:
    code = """
import gc, metastore.__main__, metastore.cli.keys
metastore.cli.keys.get.callback = lambda **_: print(gc.isenabled())
metastore.__main__.main()
"""
    assert subprocess.check_output([sys.executable, "-c", code, "get", "k"]) == b"True\n"
