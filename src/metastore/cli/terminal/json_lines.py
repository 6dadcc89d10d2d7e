r"""Keys and values as JSON lines: text if they are valid UTF-8, and base64 otherwise.

Each key has one line:

    {"key":"a","value":"1"}     {"key_base64":"/w==","value":"1"}

A pair always has the same encoding. Decoding a line returns exactly the encoded pair.
"""

import base64
import binascii
import json
from collections.abc import Mapping
from typing import Any

import msgspec

from metastore.base.user_text import shortened

FIELDS = ("key", "key_base64", "value", "value_base64")
# `get -o json` also prints these fields. `load` stores none, because they belong to the store.
FACTS = ("version", "create_revision", "mod_revision", "lease")
LINE_BYTES_MAX = 64 << 20  # a value of 10 MiB, in which each byte can need six characters

_FORM = 'an object such as {"key": "a", "value": "1"}'
_FROM_ETCD = (
    "this looks like JSON from etcd, whose keys and values are base64; import etcd's data with "
    "`etcdctl snapshot save` and `metastore restore`, or with `etcdctl make-mirror`"
)
# Millions of small objects would need gigabytes. This decoder stops at the first one.
_UNCHECKED_CHARACTERS_MAX = 64 << 10
_check_flat = msgspec.json.Decoder(
    msgspec.defstruct(
        "Line",
        [(name, str | int | None, None) for name in (*FIELDS, *FACTS)],
        forbid_unknown_fields=True,
    )
).decode


class BadLine(ValueError):
    """Raised for a line that does not contain a key and a value. The message contains the
    reason."""


def encode_line(key: bytes, value: bytes | None, lease: int = 0) -> bytes:
    """Returns the JSON line for a pair, without a newline. If `value` is None, the line contains
    only the key."""
    fields = pair_fields(key, value)
    if lease:
        fields["lease"] = f"{lease:x}"
    return encode_fields(fields)


def pair_fields(key: bytes, value: bytes | None) -> dict[str, int | str]:
    """Returns the fields of a pair. If `value` is None, these are only the fields of the key."""
    fields: dict[str, int | str] = {**encode_field("key", key)}
    return fields if value is None else fields | encode_field("value", value)


def encode_fields(fields: Mapping[str, Any]) -> bytes:
    """Returns the fields as one line of JSON, without a newline."""
    return msgspec.json.encode(fields)


def decode_line(line: bytes) -> tuple[bytes, bytes, int]:
    """Returns (key, value, lease ID or 0). Raises BadLine if the line is invalid."""
    fields = _parse_object(line)
    if _is_from_etcd(fields):
        raise BadLine(_FROM_ETCD)
    unknown = sorted(set(fields) - {*FIELDS, *FACTS})
    if unknown:
        name = shortened(unknown[0])
        raise BadLine(f"unknown field {name!r}; the fields are {', '.join(FIELDS)}")
    key = _decode_field(fields, "key")
    if not key:
        raise BadLine("the key is empty")
    return key, _decode_field(fields, "value"), _decode_lease(fields)


def _is_from_etcd(fields: dict[str, Any]) -> bool:
    """Our `get -o json` always prints the lease, and the revisions as numbers. etcd's HTTP API
    prints all numbers as text, and etcdctl none."""
    has_own_types = type(fields.get("mod_revision")) is int and type(fields.get("lease")) is str
    return "mod_revision" in fields and not has_own_types and "key_base64" not in fields


def _parse_object(line: bytes) -> dict[str, Any]:
    if len(line) > LINE_BYTES_MAX:
        raise BadLine(f"longer than {LINE_BYTES_MAX >> 20} MiB; expected {_FORM} on each line")
    try:
        text = line.decode("utf-8-sig").lstrip()
    except UnicodeDecodeError as error:
        raise BadLine(f"not UTF-8 at byte {error.start + 1}; save the file as UTF-8") from None
    if text.startswith("["):
        raise BadLine(f"expected {_FORM} on each line, not an array; convert it with jq -c '.[]'")
    if text.startswith('{"header":'):  # a whole reply can be too long to be parsed below
        raise BadLine(_FROM_ETCD)
    try:
        if len(text) > _UNCHECKED_CHARACTERS_MAX:
            _check_flat(text)
        fields = _DECODER.decode(text)
    except BadLine:
        raise
    except RecursionError:
        raise BadLine(f"nested too deeply; expected {_FORM}") from None
    except msgspec.ValidationError as error:
        raise BadLine(f"expected {_FORM}: {shortened(str(error))}") from None
    except (ValueError, msgspec.DecodeError) as error:
        raise BadLine(f"not JSON: {error}; expected {_FORM} on each line") from None
    if not isinstance(fields, dict):
        raise BadLine(f"expected {_FORM}")
    return fields


def encode_field(name: str, data: bytes) -> dict[str, str]:
    try:
        return {name: data.decode()}
    except UnicodeDecodeError:
        return {f"{name}_base64": base64.b64encode(data).decode()}


def _decode_field(fields: dict[str, Any], name: str) -> bytes:
    coded_name = f"{name}_base64"
    if (name in fields) == (coded_name in fields):
        raise BadLine(f"expected exactly one of {name} and {coded_name}")
    text = fields.get(name, fields.get(coded_name))
    if not isinstance(text, str):
        is_nested = isinstance(text, dict | list)
        advice = "encode its JSON as a string" if is_nested else "write it in quotes"
        raise BadLine(f"{name} is not a string; {advice}")
    try:
        if name in fields:
            return text.encode()
        return base64.b64decode(text, validate=True)
    except UnicodeEncodeError:
        raise BadLine(
            f"{name} contains an unpaired surrogate, which is not valid Unicode"
        ) from None
    except (binascii.Error, ValueError) as error:
        raise BadLine(f"{coded_name} is not valid base64: {error}") from None


def _decode_lease(fields: dict[str, Any]) -> int:
    lease = fields.get("lease") or 0
    try:
        return lease if isinstance(lease, int) else int(lease, 16)
    except TypeError, ValueError:
        raise BadLine('lease is not a hexadecimal string, such as "5f3a"') from None


def _unique_fields(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    fields = dict(pairs)
    if len(fields) != len(pairs):
        raise BadLine("duplicate field")
    return fields


_DECODER = json.JSONDecoder(object_pairs_hook=_unique_fields)  # json.loads makes one for each call
