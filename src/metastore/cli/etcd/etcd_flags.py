"""Parses the flags and ETCD_* variables of etcd, and its configuration file.

Used by etcd.py. The syntax is that of Go: one dash or two, `=` or a space, and a switch without a
value is true. As in etcd, the command line has priority over the environment. This module does not
depend on the node.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

import click

from metastore.cli.etcd.etcd_flag_table import (
    CONFIG_FILE,
    DURATIONS,
    FEATURE_GATES,
    NAMES,
    PEER_CERTIFICATES,
    REFUSED,
    SWITCHES,
    USED,
    USED_SWITCHES,
    WITHOUT_EFFECT,
)

ENVIRONMENT = "ETCD_"
_TRUE, _FALSE = ("true", "1", "t"), ("false", "0", "f")

_EXPERIMENTAL = "experimental-"
_SECTIONS = {"client-transport-security": "", "peer-transport-security": "peer-"}


@dataclass(slots=True)
class EtcdFlags:
    """The values by flag name, and remarks for the operator. `has_keys` means that the node has
    MetaStore keys for the traffic between nodes."""

    values: dict[str, str] = field(default_factory=dict)
    given: set[str] = field(default_factory=set)
    remarks: list[str] = field(default_factory=list)
    has_keys: bool = False

    def __getitem__(self, name: str) -> str:
        return self.values[name]

    def is_on(self, name: str) -> bool:
        return self.values[name] == "true"


def read_flags(arguments: Sequence[str], environ: Mapping[str, str]) -> EtcdFlags:
    """Reads the flags. Raises click.UsageError for a flag that etcd does not have, or that
    MetaStore does not support."""
    flags = EtcdFlags(dict(USED) | dict.fromkeys(USED_SWITCHES, "false"))
    flags.has_keys = bool(environ.get("METASTORE_SECRET_FILE"))
    names = {
        ENVIRONMENT + f"{prefix}{name}".upper().replace("-", "_"): name
        for name in NAMES
        for prefix in ("", _EXPERIMENTAL)
    }
    from_environment = {names[name]: value for name, value in environ.items() if name in names}
    options = _split(arguments)
    file = dict(options).get(CONFIG_FILE) or from_environment.get(CONFIG_FILE)
    if file:
        flags.remarks.append(f"--config-file {file}: all other flags and variables are ignored")
        _take_file(flags, Path(file))
        return flags
    for variable, value in sorted(environ.items()):
        if not value:
            continue  # etcd also ignores empty variables
        if variable in names:
            _take(flags, names[variable], value, variable)
        elif variable.startswith(ENVIRONMENT) and variable != "ETCD_UNSUPPORTED_ARCH":
            flags.remarks.append(f"{variable} is not a variable of etcd and has no effect")
    for name, value in options:
        _take(flags, name, value, f"--{name}")
    return flags


def _split(arguments: Sequence[str]) -> Sequence[tuple[str, str]]:
    """Returns (name, value) in order. A switch without a value has the value "true"."""
    found: list[tuple[str, str]] = []
    rest = list(arguments)
    while rest:
        argument = rest.pop(0)
        written, equals, value = argument.lstrip("-").partition("=")
        name = written.removeprefix(_EXPERIMENTAL)
        if not argument.startswith("-") or not name:
            raise click.UsageError(f"{argument!r} is not a valid flag")
        if name not in NAMES:
            raise click.UsageError(f"--{written} is not a known flag of etcd")
        if not equals and name in SWITCHES:
            value = "true"
        elif not equals:
            if not rest:
                raise click.UsageError(f"--{written} needs a value")
            value = rest.pop(0)
        found.append((name, value))
    return found


def _take_file(flags: EtcdFlags, path: Path) -> None:
    """Reads the settings from etcd's configuration file, which is YAML."""
    try:
        import yaml
    except ModuleNotFoundError:
        raise click.UsageError("--config-file needs `pip install metastore-raft[etcd]`") from None
    try:
        document = yaml.safe_load(path.read_text("utf-8"))
    except (OSError, ValueError, yaml.YAMLError) as error:
        text = " ".join(str(error).split())
        raise click.UsageError(f"--config-file {path} cannot be read: {text}") from None
    if not isinstance(document, dict):
        raise click.UsageError(f"--config-file {path}: expected settings like `name: node1`")
    settings = {str(name).removeprefix(_EXPERIMENTAL): value for name, value in document.items()}
    for section, prefix in _SECTIONS.items():
        values = settings.pop(section, None) or {}
        settings |= {f"{prefix}{name}": value for name, value in dict(values).items()}
    for name, value in settings.items():
        if name not in NAMES:
            flags.remarks.append(f"{path}: {name} is not a setting of etcd and has no effect")
        elif value not in (None, "", []):
            unit = "ns" if name in DURATIONS and isinstance(value, int) else ""
            _take(flags, name, _to_text(value) + unit, f"{path}: {name}")


def _to_text(value: object) -> str:
    """Converts a value of the configuration file to the format of its flag."""
    if isinstance(value, list):
        return ",".join(map(str, value))
    return str(value).lower() if isinstance(value, bool) else str(value)


def _take(flags: EtcdFlags, name: str, value: str, source: str) -> None:
    if name in SWITCHES:
        value = _to_switch(value, source)
    if name == "feature-gates":
        _take_gates(flags, value, source)
    elif name in USED or name in USED_SWITCHES:
        flags.values[name] = value
        flags.given.add(name)
    elif name in REFUSED:
        if value not in ("", REFUSED[name].default):
            raise click.UsageError(f"{source}: {REFUSED[name].advice}")
        if value == "*":  # etcd's default, but MetaStore is stricter
            flags.remarks.append(f"{source}: {REFUSED[name].advice}")
    elif name in PEER_CERTIFICATES:
        if value not in ("", "false") and not flags.has_keys:
            raise click.UsageError(
                f"{source}: nodes do not use certificates between each other. Set "
                "METASTORE_SECRET_FILE (`metastore secret create` makes one)"
            )
        flags.remarks.append(f"{source} has no effect here: nodes use METASTORE_SECRET_FILE")
    elif name in WITHOUT_EFFECT:
        flags.remarks.append(f"{source} has no effect here: {WITHOUT_EFFECT[name]}")


def _take_gates(flags: EtcdFlags, text: str, source: str) -> None:
    """Reads `NAME=true,...`. A gate that is named outranks AllAlpha."""
    pairs = [part.partition("=") for part in text.replace(" ", "").split(",") if part]
    for gate, _, value in sorted(pairs, key=lambda pair: pair[0] != "AllAlpha"):
        if gate not in FEATURE_GATES:
            known = ", ".join(FEATURE_GATES)
            raise click.UsageError(f"{source}: {gate!r} is not one of the feature gates {known}")
        switch = _to_switch(value, f"{source} {gate}")
        if FEATURE_GATES[gate]:
            _take(flags, FEATURE_GATES[gate], switch, f"{source} {gate}")
        else:
            flags.remarks.append(f"{source} {gate} has no effect here: it tunes the code of etcd")


def _to_switch(value: str, source: str) -> str:
    if value.lower() in _TRUE:
        return "true"
    if value.lower() in _FALSE:
        return "false"
    raise click.UsageError(f"{source}: {value!r} is neither true nor false")
