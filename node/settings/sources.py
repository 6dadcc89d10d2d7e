"""Reads settings from a TOML file, METASTORE_* variables and flags. Later sources take precedence.

This module uses schema.py and checks.py. The flags, the help, the variables and the page
docs/operations/settings.md are generated from the schema, so this module has almost no code for
individual settings.
"""

import os
import sys
import tomllib
from collections.abc import Mapping, Sequence
from dataclasses import MISSING, Field
from difflib import get_close_matches
from pathlib import Path
from types import UnionType
from typing import Any, get_args

import click

from metastore.base.trusted_paths import read_text
from metastore.base.user_text import shortened
from metastore.node.command_line import flag_name
from metastore.node.settings.checks import complete
from metastore.node.settings.schema import NodeSettingsInvalid, Origins, Settings, schema
from metastore.node.settings.values import DEFAULT_CLUSTER, Choice
from metastore.transport.encryption.tokens import without_secrets
from metastore.transport.protocol.member_ops import TEXT_CHARACTERS_MAX

PREFIX = "METASTORE_"
DOTS_MAX = 256  # in one line of a file; 64 members with IPv4 addresses have 192
CONFIG_VARIABLE = PREFIX + "CONFIG"
# Variables of the client and its commands, which have the same prefix and can be set in the same
# shell.
_WORDS = ("GATEWAY_", "ENDPOINTS", "TIMEOUT", "PYTHON", "CRASH_")
_LOCK_WORDS = ("LOCK_KEY", "FENCING_TOKEN")  # `metastore lock` sets these for its child process
_CLIENT_VARIABLES = tuple(PREFIX + word for word in (*_WORDS, "URL", *_LOCK_WORDS))

FILE_TYPES = {"int": "number", "str": "text", "bool": "true/false", "Path": "path"}
_FILE_NAME = click.Path(readable=False)  # used only to enable shell completion of paths


def load(argv: Sequence[str], environment: Mapping[str, str]) -> Settings:
    """Returns the checked settings. Raises NodeSettingsInvalid, or SystemExit(0) after `--help`."""
    return from_flags(parse_flags(argv), environment)


def from_flags(flags: Mapping[str, Any], environment: Mapping[str, str]) -> Settings:
    """Like `load`, for flags that click has parsed with `options`."""
    given = given_flags(flags)
    return combine([*stored(given.pop("config", None), environment), ("flag", given)])


def given_flags(flags: Mapping[str, Any]) -> dict[str, Any]:
    """Returns only the flags that were on the command line."""
    return {name: value for name, value in flags.items() if value not in (None, ())}


def stored(config: str | None, environment: Mapping[str, str]) -> list[tuple[str, dict[str, Any]]]:
    """Returns the file and the environment as sources for `combine`. `config` is the value of
    `--config`. Raises NodeSettingsInvalid if the file cannot be read."""
    config = config or environment.get(CONFIG_VARIABLE)
    sources = [(f"file {config}", read_file(Path(config)))] if config else []
    known = {entry.name for entry in schema()}
    variables = {k: v for k, v in _read_environment(environment).items() if k in known}
    return [*sources, ("environment", variables)]


def combine(sources: Sequence[tuple[str, Mapping[str, Any]]]) -> Settings:
    """Returns the checked settings. Each source is a name for error messages, and raw values as in
    a TOML file. Later sources take precedence. Raises NodeSettingsInvalid."""
    values, origins = parse_sources(sources)
    # The setting cluster_id keeps only the hash of a name.
    ids = [str(given["cluster_id"]) for _, given in sources if "cluster_id" in given]
    if ids and not ids[-1].isdecimal() and not values.get("cluster_name"):
        values["cluster_name"] = ids[-1][:TEXT_CHARACTERS_MAX]
    for entry in schema():
        if entry.default is MISSING and entry.name not in values:
            raise NodeSettingsInvalid("settings", entry.name, None, f"a value ({_help(entry)})")
    return complete(Settings(**values), origins)


def parse_sources(
    sources: Sequence[tuple[str, Mapping[str, Any]]],
) -> tuple[dict[str, Any], Origins]:
    """Returns the values that the sources contain, and the source of each. Does not check whether
    they fit together. Raises NodeSettingsInvalid."""
    values: dict[str, Any] = {}
    origins: Origins = {}
    for source, raw_values in sources:
        for key, raw in raw_values.items():
            values[key] = _parse(source, key, raw)
            origins[key] = source
    return values, origins


def options(option_class: type[click.Option] = click.Option) -> list[click.Parameter]:
    """Returns `--config` and one option for each setting. The options have no defaults and do not
    check their values, because the other sources need the same checks."""
    config_help = f"A TOML file with settings ({CONFIG_VARIABLE})."
    config = click.Option(["--config"], metavar="FILE", type=_FILE_NAME, help=config_help)
    return [config, *(_option(entry, option_class) for entry in schema())]


def _option(entry: Field[Any], option_class: type[click.Option]) -> click.Option:
    parse, type_name = entry.metadata["parse"], _type_name(entry)
    details: dict[str, Any] = {"metavar": type_name.upper()}
    if entry.metadata["item"]:
        details = {"metavar": entry.metadata["item"], "multiple": True}
    elif type_name == "bool":
        details = {"metavar": "[true|false]", "is_flag": False, "flag_value": "true"}
    elif isinstance(parse, Choice):
        details = {"metavar": "|".join(parse.words)}
    elif type_name == "Path":
        details["type"] = _FILE_NAME
    return option_class([flag_name(entry.name)], help=_help(entry), **details)


def parse_flags(argv: Sequence[str]) -> dict[str, Any]:
    """Returns the values of `options` by name. Raises NodeSettingsInvalid, or SystemExit(0) after
    `--help`."""
    command = click.Command(None, params=options(), help="Run one node, like `metastore serve`.")
    try:
        return command.make_context("python -m metastore.node", list(argv)).params
    except click.exceptions.Exit:
        raise SystemExit(0) from None
    except click.UsageError as error:
        message, expected = without_secrets(error.format_message()), "the flags listed by --help"
        raise NodeSettingsInvalid("flag", "command line", message, expected) from None


def read_file(path: Path) -> dict[str, Any]:
    """Returns the raw values of a TOML file. Raises NodeSettingsInvalid."""
    try:
        text = read_text(os.path.expanduser(path))
        # The time and the memory of tomllib grow with the square of the parts of a dotted key.
        if any(line.count(".") > DOTS_MAX and line[0] != "#" for line in text.split("\n")):
            raise ValueError(f"a line has more than {DOTS_MAX} dots")
        return tomllib.loads(text)
    except OSError as error:
        reason = error.strerror or str(error)
        raise NodeSettingsInvalid(
            "settings", "config", str(path), f"a readable file ({reason})"
        ) from None
    except (ValueError, RecursionError) as error:  # bad syntax, huge numbers or too much nesting
        reason = "it is nested too deeply" if isinstance(error, RecursionError) else str(error)
        raise NodeSettingsInvalid(
            "settings", "config", str(path), f"valid TOML in UTF-8 ({shortened(reason)})"
        ) from None


def unknown_variables(environment: Mapping[str, str]) -> Sequence[str]:
    """Returns the METASTORE_* variables that match no setting. Such variables do not prevent the
    start, because Kubernetes sets METASTORE_PORT for a service named metastore."""
    known = {entry.name for entry in schema()}
    names = [PREFIX + name.upper() for name in _read_environment(environment) if name not in known]
    return [
        name for name in names if name != CONFIG_VARIABLE and not name.startswith(_CLIENT_VARIABLES)
    ]


def _read_environment(environment: Mapping[str, str]) -> dict[str, str]:
    """Returns the values of all METASTORE_* variables by their names in lower case, without the
    prefix. An empty variable counts as unset."""
    names = (name for name, value in environment.items() if name.startswith(PREFIX) and value)
    return {name.removeprefix(PREFIX).lower(): environment[name] for name in names}


def _parse(source: str, key: str, raw: object) -> Any:
    entry = next((entry for entry in schema() if entry.name == key), None)
    if entry is None:
        names = [entry.name for entry in schema()]
        similar = get_close_matches(key, names, n=1)
        examples = f", such as {similar[0]}" if similar else f": {', '.join(names)}"
        raise NodeSettingsInvalid(source, key, raw, f"a known setting{examples}")
    try:
        return entry.metadata["parse"](raw)
    except ValueError as error:
        raise NodeSettingsInvalid(source, key, raw, str(error)) from None


def _type_name(entry: Field[Any]) -> str:
    is_optional = isinstance(entry.type, UnionType)  # `X | None`
    kind: Any = get_args(entry.type)[0] if is_optional else entry.type
    return str(kind.__name__)


def _default_text(entry: Field[Any]) -> str:
    if entry.default is MISSING:
        return "required"
    if entry.name == "cluster_id":
        return DEFAULT_CLUSTER
    if entry.name == "node_id":
        return "empty"
    if isinstance(entry.default, bool):
        return str(entry.default).lower()
    return str(entry.default) if entry.default not in ("", (), None) else "empty"


def _help(entry: Field[Any]) -> str:
    text = entry.metadata["help"].replace("`", "")
    return f"{text} [{_default_text(entry)}]"


def settings_page() -> str:
    """Returns the content of docs/operations/settings.md. A test checks that the committed page is
    the same."""
    lines = [
        "# Node settings",
        "",
        "Generated from the schema in `node/settings/schema.py`: "
        "`python -m metastore.node.settings.sources > docs/operations/settings.md`.",
        "",
        "You can specify a setting such as `data_dir` in the TOML file (`--config FILE`), in the "
        f"environment as `{PREFIX}DATA_DIR`, or as the flag `{flag_name('data_dir')}`. Flags take "
        "precedence over the environment, and the environment over the file. An unknown name or an "
        "invalid value prevents the node from starting (exit code 2). There are two exceptions: an "
        "empty variable counts as unset, and a variable with an unknown name is logged and "
        "ignored, because Kubernetes sets such variables.",
        "",
        "A setting with `bytes` in its name takes a number of bytes, or a size in KiB, MiB, GiB or "
        'TiB: `--quota-bytes 512MiB`, or `quota_bytes = "1.5 GiB"` in the file.',
        "",
        "A node's address is `HOST` or `HOST:PORT`, with or without `tcp://`. HOST is a name, an "
        "IPv4 address, or an IPv6 address in brackets: `[::1]:7001`. The node's peer, client, "
        "status and snapshot sockets use PORT to PORT + 3, and PORT defaults to 7001. If the four "
        "ports are not consecutive, for example behind NAT, list all of them in that order: "
        "`HOST:7001+8002+8003+7004`. To put a socket on another network, give it its own host in "
        "the list: `10.0.0.1:7001+db1.example:7002+7003+7004`.",
    ]
    for entry in schema():
        kind = "list" if entry.metadata["item"] else FILE_TYPES[_type_name(entry)]
        if entry.name == "cluster_id":
            kind = "string or number"
        lines += [
            "",
            f"## `{entry.name}`",
            "",
            f"{entry.metadata['help']}",
            "",
            f"* Type: {kind}; default: {_default_text(entry)}",
        ]
        if entry.metadata["wrong"]:
            lines.append(f"* If misconfigured: {entry.metadata['wrong']}")
    return "\n".join(lines) + "\n"


if __name__ == "__main__":
    sys.stdout.write(settings_page())
