"""Huge, deep and edited input, and what reaches a terminal."""

import io
import json
import re
import shlex
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from click.testing import Result
from hypothesis import given
from hypothesis import strategies as st

from metastore.cli.main import cli
from metastore.cli.tests.test_commands import lines_of, use_real_state
from metastore.cli.words import split_words
from metastore.node.settings.sources import read_file

type Run = Callable[..., Result]
DEEP = 100_000


@pytest.fixture
def huge(tmp_path: Path) -> Path:
    with (path := tmp_path / "huge").open("wb") as file:
        file.truncate(2 << 30)  # sparse
    return path


@pytest.mark.parametrize("words", [("put", "k", "-"), ("txn",), ("load", "-")])
def test_a_huge_input_is_refused_after_reading_its_beginning(
    run: Run, huge: Path, words: tuple[str, ...]
) -> None:
    # The runner of an older click closes its input.
    with huge.open("rb", 0) as file, open(file.fileno(), "rb", closefd=False) as given:
        done = run(*words, input=given)
        assert 0 < file.tell() < 65 << 20
    assert (done.exit_code > 0, " MiB" in done.stderr, len(done.stderr) < 500) == (True,) * 3


@pytest.mark.parametrize(
    ("command", "text", "words"),
    [
        ("serve --config", None, "larger than 256 KiB"),
        ("serve --config", "a = " + "[" * DEEP, "nested too deeply"),
        ("serve --config", "a." * DEEP + "a = 1", "dots"),
        ("serve --config", f"role = '{'x' * DEEP}'", "expected"),
        ("serve --config", f"{'x' * DEEP} = 1", "a known setting"),
        ("etcd --config-file", None, "larger than 256 KiB"),
        ("etcd --config-file", "[" * DEEP, "nested too deeply"),
        ("etcd --config-file", "[" * 33, "nested too deeply"),
        ("etcd --config-file", "- " * DEEP, "nested too deeply"),
        ("load", '{"key": ' + "[" * DEEP, "expected an object"),
        ("load", '{"key": ' + "[" * 60_000, "expected an object"),
        ("load", json.dumps({"x" * DEEP: 1}), "unknown field"),
        ("load", '[\n{"key": "a", "value": "1"}\n]', "not an array"),
        ("load", '{"key": "a", "value": {"b": 1}}', "encode its JSON as a string"),
    ],
    ids=lambda value: str(value)[:20],
)
def test_a_wrong_file_gets_a_short_refusal(
    run: Run, huge: Path, command: str, text: str | None, words: str
) -> None:
    if text is not None:
        huge.write_text(text)
    done = run(*command.split(), str(huge))
    assert isinstance(done.exception, SystemExit)
    assert words in done.stderr
    assert len(done.stderr) < 4000


@pytest.mark.parametrize("text", [None, "[" * DEEP], ids=["huge", "deep"])
def test_a_wrong_cluster_file_is_refused(run: Run, huge: Path, text: str | None) -> None:
    if text is not None:
        huge.write_text(text)
    huge.rename(huge.with_name("cluster.json"))
    done = run("--cluster", str(huge.parent), "get", "a")
    assert (done.exit_code, "cluster.json" in done.stderr) == (2, True)


@pytest.mark.parametrize("start", ["", "if ", "then ", "then put a '", "if mod a = "])
def test_an_error_of_txn_does_not_repeat_a_long_word(run: Run, start: str) -> None:
    done = run("txn", input=start + "x" * 1_000_000)
    assert (done.exit_code, len(done.stderr) < 600) == (2, True)


@given(st.text(" \t\n'\"\\-#€\x0c", max_size=12))
def test_words_are_split_as_by_shlex(text: str) -> None:
    def words_or_none(split: Callable[[str], Any]) -> list[str] | None:
        try:
            return list(split(text))
        except ValueError:
            return None

    assert words_or_none(split_words) == words_or_none(shlex.split)


@given(st.lists(st.text(" '\"\\a1{}[]", max_size=8), max_size=3))
def test_words_that_are_quoted_for_a_shell_are_restored(words: list[str]) -> None:
    escaped = [re.sub(r"\W", r"\\\g<0>", word) or "''" for word in words]
    assert list(split_words(shlex.join(words))) == list(split_words(" ".join(escaped))) == words


@pytest.mark.parametrize(
    "word",
    [
        '{"a":"b c"}',
        r'["a\"","b"]',
        r"C:\data\new",
        r"C:\_old\été",
        r"\\server\share",
        r"^\d+\.\d$",
    ],
)
def test_json_and_paths_stay_as_they_were_typed(word: str) -> None:
    assert list(split_words(f"put {word} {word}")) == ["put", word, word]


def test_edited_files_may_begin_with_a_byte_order_mark(
    run: Run, cluster: Any, tmp_path: Path
) -> None:
    use_real_state(cluster)
    run("txn", input="\ufeffthen\tput a 'x\u2028y'\r\n".encode())
    run("load", "-", input='\ufeff\r\n{"key": "b", "value": "2"}\r\n'.encode())
    run("put", "c", "-", input="\ufeff".encode())
    values = [run("get", key, "--raw").stdout for key in "abc"]
    assert values == ["x\u2028y", "2", "\ufeff"]
    (settings := tmp_path / "node.toml").write_text("# a\r\nnode_id = 2\r\n", "utf-8-sig")
    assert read_file(settings) == {"node_id": 2}


def test_load_counts_the_keys_that_were_stored_beside_a_refused_one(
    run: Run, cluster: Any, tmp_path: Path
) -> None:
    use_real_state(cluster)
    pairs = [(b"%d" % number, b"v") for number in range(999)]
    pairs.insert(1, (b"k" * 16_385, b"v"))
    done = run("load", "-", "--acknowledged", "stored", input=lines_of(pairs))
    assert re.match(r"loaded 999 keys [^;]*\nmetastore: line 2: (?!metastore)", done.stderr)
    assert len((tmp_path / "stored").read_text().splitlines()) == len(cluster.data) == 999


class Terminal(io.TextIOWrapper):
    def isatty(self) -> bool:
        return True


@pytest.mark.parametrize(
    "command",
    [
        "get k\x9b",
        "get k\x9b --raw",
        "get k --prefix",
        "lease ttl 5f --keys",
        "dump",
        "del k\x9b --prev",
    ],
)
def test_only_a_terminal_gets_control_characters_escaped(
    run: Run, cluster: Any, monkeypatch: pytest.MonkeyPatch, command: str
) -> None:
    use_real_state(cluster)
    run("lease", "grant", "60", "--id", "5f")
    put = ("put", "k\x9b", "\x9b2J\x1b[31m\nsecond line", "--lease", "5f")
    run(*put)
    piped = run(*command.split(" ")).stdout_bytes.decode()
    run(*put)
    monkeypatch.setattr(sys, "stdout", Terminal(shown := io.BytesIO()))
    cli(command.split(" "), standalone_mode=False)
    assert "\x9b" in piped
    assert shown.getvalue().decode() == piped.replace("\x9b", r"\u009b").replace("\x1b", r"\x1b")


def test_a_terminal_gets_ordinary_text_unchanged_and_valid_json(
    run: Run, cluster: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    use_real_state(cluster)
    ordinary, controls = "10\xa0€ 山田\u3000太郎 👩\u200d💻", "\x1b\x7f\x9b\u202e"
    run("put", "k", ordinary + controls)
    monkeypatch.setattr(sys, "stdout", Terminal(shown := io.BytesIO()))
    cli(["get", "k", "-o", "json"], standalone_mode=False)
    text = shown.getvalue().decode()
    assert json.loads(text)["value"] == ordinary + controls
    assert ordinary in text
    assert set(text).isdisjoint(controls)


def test_a_suggested_command_can_be_pasted(run: Run) -> None:
    path = "my store's/secret"
    run("secret", "create", path)
    suggested = re.findall("metastore (secret finish .*)", run("secret", "rotate", path).stdout)
    assert run(*shlex.split(suggested[0])).exit_code == 0
    Path(path).chmod(0o666)
    suggested = re.findall("`(chmod .*)`", run("secret", "rotate", path).stderr)
    assert shlex.split(suggested[0]) == ["chmod", "600", path]
