"""Declares a setting, and parses its value from a file, a variable or a flag.

schema.py uses these parsers. A parser accepts a string or a TOML value. If the value is invalid,
the parser raises ValueError with a description of the expected value. The name and the source of
the setting are not available here.
"""

import hashlib
import math
import os
import re
from collections.abc import Callable
from dataclasses import MISSING, dataclass, field
from pathlib import Path
from typing import Any

from metastore.transport.addresses import NodeAddress, parse_listen_address, parse_node_address
from metastore.transport.errors import BadAddress
from metastore.transport.protocol.member_ops import TEXT_CHARACTERS_MAX, Role

DEFAULT_CLUSTER = "metastore"
NODE_ID_MAX = (1 << 64) - 3  # the two higher IDs are reserved for Raft's storage threads
MEMBERS_MAX = 64
_UNIT_BYTES = {"KiB": 1 << 10, "MiB": 1 << 20, "GiB": 1 << 30, "TiB": 1 << 40}
_SIZE = re.compile(r"(?P<count>\d{1,16}(\.\d+)?) ?(?P<unit>[KMGT]iB)")


@dataclass(frozen=True, slots=True)
class ListedMember:
    """A member at the bootstrap of the cluster, with the addresses that other nodes use."""

    node_id: int
    peer: str
    client: str
    status: str
    snapshot: str
    role: str = Role.VOTER.value

    @property
    def addresses(self) -> NodeAddress:
        return NodeAddress(self.peer, self.client, self.status, self.snapshot)

    def __str__(self) -> str:
        role = "" if self.role == Role.VOTER else f"/{self.role}"
        return f"{self.node_id}={self.addresses}{role}"


def number_from(low: int, high: int) -> Callable[[object], int]:
    def parse(value: object) -> int:
        try:
            number = int(value) if isinstance(value, str) else value
        except ValueError:
            number = None
        if type(number) is not int or not low <= number <= high:
            raise ValueError(f"an integer from {low} to {high}")
        return number

    return parse


def size_from(low: int, high: int) -> Callable[[object], int]:
    """Returns a parser for a number of bytes, or a text such as "4MiB" or "1.5 GiB"."""

    def parse(value: object) -> int:
        if isinstance(value, str) and (size := _SIZE.fullmatch(value.strip())):
            # Rounded up, because 0 can mean that there is no limit.
            value = math.ceil(float(size["count"]) * _UNIT_BYTES[size["unit"]])
        try:
            return number_from(low, high)(value)
        except ValueError as expected:
            raise ValueError(f"{expected}, or such a size in KiB, MiB, GiB or TiB") from None

    return parse


class Choice:
    """Accepts only one of the given words."""

    def __init__(self, *words: str) -> None:
        self.words = words

    def __call__(self, value: object) -> str:
        if not isinstance(value, str) or value not in self.words:
            raise ValueError("one of " + ", ".join(self.words))
        return value


def parse_flag(value: object) -> bool:
    chosen = {"true": True, "false": False}.get(value.lower()) if isinstance(value, str) else value
    if not isinstance(chosen, bool):
        raise ValueError("true or false")
    return chosen


def parse_path(value: object) -> Path:
    if not isinstance(value, str | Path) or not str(value) or "\0" in str(value):
        raise ValueError("a path")
    try:
        return Path(os.path.expanduser(value)).absolute()
    except FileNotFoundError:
        raise ValueError("an absolute path, because the working directory was deleted") from None


def parse_path_or_nothing(value: object) -> Path | None:
    return None if value == "" else parse_path(value)


def parse_name(value: object) -> str:
    expected = f"a printable string of at most {TEXT_CHARACTERS_MAX} characters"
    if not isinstance(value, str) or not value.isprintable() or len(value) > TEXT_CHARACTERS_MAX:
        raise ValueError(expected)
    return value


def parse_cluster_id(value: object) -> int:
    """Returns a number from 1 to 2^64-1 unchanged. Returns a hash for any other name. Raises
    ValueError."""
    if isinstance(value, str) and value and not value.isdecimal():
        return int.from_bytes(hashlib.blake2b(value.encode(), digest_size=8).digest(), "big") or 1
    return number_from(1, (1 << 64) - 1)(value)


def _address(text: object, parse: Callable[[str], NodeAddress]) -> NodeAddress:
    expected = "an address like HOST or HOST:PORT"
    if not isinstance(text, str):
        raise ValueError(expected)
    try:
        return parse(text)
    except BadAddress as error:
        raise ValueError(f"{expected} ({error})") from None


def parse_address_or_nothing(value: object) -> str:
    if value != "":
        _address(value, parse_listen_address)
    return str(value)


def split_list(value: object) -> list[str]:
    """Returns the items of a string, or of a list of strings. Commas and spaces separate the
    items."""
    texts = [value] if isinstance(value, str) else value
    if not isinstance(texts, list | tuple) or not all(isinstance(text, str) for text in texts):
        raise ValueError("addresses like HOST or HOST:PORT, separated by commas")
    items = " ".join(texts).replace(",", " ").split()
    if len(items) > MEMBERS_MAX:
        raise ValueError(f"at most {MEMBERS_MAX} addresses")
    return items


def parse_join(value: object) -> tuple[str, ...]:
    """Returns the client socket of each node once, in the given order."""
    addresses = (_address(text, parse_node_address) for text in split_list(value))
    return tuple(dict.fromkeys(address.client for address in addresses))


def parse_dial(value: object) -> tuple[tuple[int, str], ...]:
    """Returns node ids with their peer sockets."""
    return tuple(map(_dial_entry, split_list(value)))


def _dial_entry(text: str) -> tuple[int, str]:
    number, _, address = text.partition("=")
    try:
        return number_from(1, NODE_ID_MAX)(number), _address(address, parse_node_address).peer
    except ValueError as error:
        raise ValueError(f'members in the form "ID=ADDRESS"; in {text!r}: {error}') from None


def parse_member(text: str, position: int) -> ListedMember:
    """Parses [ID=]ADDRESS[/ROLE]. The id is `position` unless the text has one."""
    number, has_id, rest = text.rpartition("=")
    address, has_role, role = rest.removeprefix("tcp://").partition("/")
    try:
        return ListedMember(
            number_from(1, NODE_ID_MAX)(number) if has_id else position,
            *_address(rest if role.startswith("/") else address, parse_listen_address),
            role=Choice(*Role)(role) if has_role else Role.VOTER.value,
        )
    except ValueError as error:
        raise ValueError(
            f'members in the form "[ID=]ADDRESS[/ROLE]"; in {text!r}: {error}'
        ) from None


def parse_members(value: object) -> tuple[ListedMember, ...]:
    """Returns the members, sorted by their ids."""
    listed = (parse_member(text, position) for position, text in enumerate(split_list(value), 1))
    members = tuple(sorted(listed, key=lambda member: member.node_id))
    if len({member.node_id for member in members}) != len(members):
        raise ValueError("members with different ids")
    used = [socket for member in members for socket in member.addresses if socket[-1] != "*"]
    twice = sorted({socket for socket in used if used.count(socket) > 1})
    if twice:
        raise ValueError(f"four distinct ports for each member; {twice[0]} is used twice")
    return members


def setting(
    parse: Callable[[object], Any],
    help: str,
    default: Any = MISSING,
    *,
    wrong: str = "",
    item: str = "",
) -> Any:
    """Returns a dataclass field for a setting. `wrong` describes what a wrong value does, unless
    that follows from `help`. `item` is the format of one item if the setting is a list. The flag of
    a list can be repeated."""
    metadata = {"parse": parse, "help": help, "wrong": wrong, "item": item}
    return field(default=default, metadata=metadata)
