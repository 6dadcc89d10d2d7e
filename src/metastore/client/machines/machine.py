"""The interface of a replicated state machine, and the encoding of its commands and states."""

import hashlib
import inspect
import math
from collections.abc import Callable
from typing import Any, Never, Protocol

import msgpack

from metastore.base.decoding import unpack
from metastore.client.errors import CommandRejected, InvalidRequest

# A container is encoded as an array that begins with the position of its type in this table. So is
# an int that is too large for msgpack.
_BUILDERS: dict[type, Callable[[Any], object]] = {
    list: list,
    tuple: tuple,
    set: set,
    frozenset: frozenset,
    dict: lambda items: dict(zip(items[::2], items[1::2], strict=True)),
    int: lambda items: int(items[0], 16),
}
_TYPES = tuple(_BUILDERS)


class StateMachine[Command, Result, State](Protocol):
    """The interface of an object whose state is replicated across processes.

    Commands and states may contain only None, bool, int, float, str, bytes, list, tuple, dict, set
    and frozenset. Other types are rejected, including subclasses such as defaultdict.

    Attributes:
        version (int): Optional, and 0 by default. Once a process has sent a command, all processes
            with a lower version stop.
        rejections (list): Optional. Exception classes that `apply` may raise to reject a command,
            in addition to CommandRejected.
    """

    def apply(self, command: Command, /) -> Result:
        """Applies a command to the state. Only the command's sender receives the result.

        Every process calls this method with the same commands in the same order, so it must be
        deterministic. The result and the new state may depend only on the command and the old
        state, and never on the time, random numbers, the process or the iteration order of a set.

        Raise CommandRejected to reject a command. Any exception that is not declared in
        `rejections` stops the machine in this process.
        """
        ...

    def snapshot(self) -> State:
        """Returns the complete state. The returned object does not have to be a copy."""
        ...

    def restore(self, state: State, /) -> None:
        """Replaces the state with a snapshot, which may come from an earlier `version`."""
        ...


class Applying[Command, Result](Protocol):
    """A StateMachine with any type of state."""

    def apply(self, command: Command, /) -> Result:
        """See StateMachine.apply."""
        ...

    def snapshot(self) -> object:
        """See StateMachine.snapshot."""
        ...

    def restore(self, state: Never, /) -> None:
        """See StateMachine.restore."""
        ...


# A state machine with any command and result types.
type SomeMachine = Applying[Never, object]


def declarations_of(machine: object) -> tuple[int, tuple[type[Exception], ...]]:
    """Returns the version of a state machine, and the exceptions that are results. Raises
    InvalidRequest if the object is not a state machine."""
    if isinstance(machine, type):
        raise InvalidRequest(f"machine must be an instance, not a class; pass {machine.__name__}()")
    for name in ("apply", "snapshot", "restore"):
        method = getattr(machine, name, None)
        if not callable(method):
            raise InvalidRequest(f"the state machine {machine!r:.60} has no method {name}")
        if inspect.iscoroutinefunction(method):
            raise InvalidRequest(f"the method {name} of a state machine must not be `async`")
    version, rejections = getattr(machine, "version", 0), getattr(machine, "rejections", ())
    if type(version) is not int or not 0 <= version < 1 << 63:
        raise InvalidRequest(f"the version of a state machine must be an int >= 0, not {version!r}")
    if not isinstance(rejections, list | tuple) or not all(map(_can_be_result, rejections)):
        raise InvalidRequest(
            "rejections must be a list of exception classes that does not cover MemoryError or "
            f"RecursionError, because these are not deterministic; got {rejections!r:.80}"
        )
    return version, (CommandRejected, *rejections)


def _can_be_result(kind: object) -> bool:
    is_exception = isinstance(kind, type) and issubclass(kind, Exception)
    return is_exception and kind not in (*MemoryError.__mro__, *RecursionError.__mro__)


def encode(value: object, what: str, *, is_canonical: bool = False) -> bytes:
    """Encodes "a command" or "a state". Raises InvalidRequest if `decode` would not return exactly
    this value."""
    seen: set[int] = set()

    def plain(item: Any) -> object:
        kind = type(item)
        if kind is int:
            return item if item.bit_length() < 64 else (_TYPES.index(int), hex(item))
        if kind is str or kind is bytes or kind is bool or item is None:
            return item
        if kind is float:
            # The canonical form normalizes NaN, because its bit pattern depends on the processor.
            return math.nan if is_canonical and math.isnan(item) else item
        if kind not in _BUILDERS:
            raise TypeError(
                f"it contains a {kind.__name__}; use only None, bool, int, float, str, bytes, "
                "list, tuple, dict, set and frozenset, and no subclasses of them"
            )
        # A restored state would have two objects, and a command would change only one of them.
        if what == "a state" and kind in (list, dict, set):
            if id(item) in seen:
                raise TypeError(f"it contains the same {kind.__name__} twice; use a copy or a key")
            seen.add(id(item))
        parts: list[Any]
        if kind is dict:
            pairs = list(zip(map(plain, item), map(plain, item.values()), strict=True))
            if is_canonical:
                pairs.sort(key=lambda pair: ascii(pair[0]))
            parts = [part for pair in pairs for part in pair]
        else:
            parts = list(map(plain, item))
            if is_canonical and kind in (set, frozenset):
                parts.sort(key=ascii)
        return (_TYPES.index(kind), *parts)

    try:
        return bytes(msgpack.packb(plain(value), unicode_errors="surrogatepass"))
    except (TypeError, ValueError, RecursionError) as error:
        raise InvalidRequest(f"{what} cannot be stored: {error}") from None


def decode(data: bytes) -> Any:
    def build(items: tuple[Any, ...]) -> object:
        return _BUILDERS[_TYPES[items[0]]](items[1:])

    return unpack(data, allow_deep=True, list_hook=build, unicode_errors="surrogatepass")


def digest_of(state: object) -> bytes:
    """Returns a digest that does not depend on the process, or on the order in sets and dicts."""
    return hashlib.sha256(encode(state, "a state", is_canonical=True)).digest()
