"""The part of a message's properties that only clients interpret. It is stored as JSON."""

from contextlib import suppress
from typing import Self

import msgspec
from msgspec import UNSET, UnsetType

from metastore.transport.protocol.properties import Properties


class Content(msgspec.Struct, frozen=True, omit_defaults=True):
    """The sender's headers and `max_attempts`. Fields of a later release are ignored."""

    headers: dict[str, str] = {}
    max_attempts: int | UnsetType | None = UNSET

    @classmethod
    def of(cls, properties: Properties | None) -> Self:
        """Returns an empty content if another application has written the properties."""
        if properties is not None and properties.content:
            with suppress(ValueError, RecursionError):
                return msgspec.json.decode(properties.content, type=cls)
        return cls()

    def encode(self) -> bytes:
        """Returns b"" for an empty content."""
        is_empty = not self.headers and self.max_attempts is UNSET
        return b"" if is_empty else msgspec.json.encode(self)

    def __repr__(self) -> str:
        """Omits the values of the headers, which can hold secrets."""
        return f"<Content headers={list(self.headers)} max_attempts={self.max_attempts}>"
