"""The rules that every decoder must follow for any input.

A target either accepts an input or refuses it with one of its documented errors. An accepted value
must keep its meaning when it is encoded and decoded again. Any other exception is a finding.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any

from integration.fuzzing.mutation import Parts


class Broken(Exception):
    """An input broke a rule. The text states the rule."""


@dataclass(frozen=True)
class Target:
    """A decoder under test.

    `seeds` are valid inputs. `encode` converts an accepted value back to an input, if an encoder
    exists. `errors` are the documented exceptions of `decode`.
    """

    name: str
    seeds: Sequence[Parts]
    decode: Callable[[Parts], Any]
    errors: tuple[type[Exception], ...] = ()
    encode: Callable[[Any], Parts] | None = None


def check(target: Target, parts: Parts) -> bool:
    """Returns whether the input was accepted. Raises Broken if a rule is broken, with the decoder's
    exception as its cause.
    """
    try:
        value = target.decode(parts)
    except target.errors:
        return False
    except Exception as error:
        raise Broken(f"{target.name} raised {type(error).__name__}: {error}") from error
    if target.encode is not None:
        try:
            again = target.decode(target.encode(value))
        except Exception as error:
            raise Broken(f"{target.name} accepted {value!r:.300}, then {error!r}") from error
        # A NaN is not equal to itself, but its text is.
        if again != value and repr(again) != repr(value):
            raise Broken(f"{target.name}: {value!r:.300} came back as {again!r:.300}")
    return True


def of_one(decode: Callable[[bytes], Any]) -> Callable[[Parts], Any]:
    """Adapts a decoder of a single byte string. An input of several parts is joined first."""
    return lambda parts: decode(parts[0] if len(parts) == 1 else b"".join(parts))


def each(*frames: bytes) -> tuple[Parts, ...]:
    """Returns seeds that consist of one part each."""
    return tuple((frame,) for frame in frames)
