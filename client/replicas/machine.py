"""The interface of a replicated state machine, and the encoding of its commands and states."""

from typing import Any, Protocol, TypeVar

import msgpack

from metastore.client.errors import InvalidRequest

Command = TypeVar("Command", contravariant=True)
Result = TypeVar("Result", covariant=True)
State = TypeVar("State")


class StateMachine(Protocol[Command, Result, State]):
    """An object whose state is the same in all processes that use it.

    Commands and states consist of None, bool, int, float, str, bytes, list and dict. A tuple
    becomes a list, so it cannot be the key of a dict.
    """

    def apply(self, command: Command) -> Result:
        """Changes the state and returns a result, which only the caller of Replica.apply gets.

        Every process calls this method with the same commands in the same order. So the result and
        the new state may depend only on the command and the old state, and never on the time,
        random numbers, the process or the order of a set. An exception is a result, too: Replica.
        apply raises it.
        """
        ...

    def snapshot(self) -> State:
        """Returns the complete state. The program may change the returned object later."""
        ...

    def restore(self, state: State) -> None:
        """Replaces the state with one that `snapshot` has returned in some process."""
        ...


def encode(value: object, what: str) -> bytes:
    """Encodes a command or a state. Raises InvalidRequest if it contains other types."""
    try:
        data: bytes = msgpack.packb(value)
        decode(data)  # fails for a tuple as the key of a dict
    except (TypeError, ValueError, OverflowError) as error:
        text = f"{what} must consist of numbers, texts, bytes, lists, and dicts with simple keys"
        raise InvalidRequest(f"{text}: {error}") from None
    return data


def decode(data: bytes) -> Any:
    return msgpack.unpackb(data, strict_map_key=False)
