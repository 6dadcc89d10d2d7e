"""Transaction conditions, written as comparisons such as `value("k") == b"x"`.

Pass a comparison to `Client.txn` or `ops.txn`. It is evaluated by the cluster, so using it as a
bool raises TypeError.
"""

from dataclasses import dataclass

from metastore.client.arguments import INT64_MAX, to_bytes
from metastore.client.errors import InvalidRequest
from metastore.transport.protocol import schema
from metastore.transport.protocol.operations import Compare, CompareResult, CompareTarget

_SIGNS = ("==", ">", "<", "!=")  # indexed by CompareResult
# The names of the public functions, indexed by CompareTarget.
_FUNCTIONS = ("version", "create_revision", "mod_revision", "value", "lease_of")


@dataclass(frozen=True, slots=True)
class Comparison:
    """A condition on one key or on every key of a range."""

    wire: Compare

    def __repr__(self) -> str:
        wire = self.wire
        subject = Subject(wire.target, wire.key, wire.range_end)
        return f"{subject!r} {_SIGNS[wire.result]} {wire.operand!r}"

    def __bool__(self) -> bool:
        raise TypeError(
            "a comparison has no truth value because the cluster evaluates it; pass it to txn()"
        )


class Subject:
    """The left side of a comparison. The operators ==, !=, >, <, >= and <=
    return a Comparison."""

    __slots__ = ("_key", "_range_end", "_target")
    __hash__ = None  # type: ignore[assignment]

    def __init__(self, target: CompareTarget, key: str | bytes, range_end: str | bytes) -> None:
        self._target = target
        self._key = to_bytes(key, "key")
        self._range_end = to_bytes(range_end, "range_end")

    def __repr__(self) -> str:
        range_end = f", {self._range_end!r}" if self._range_end else ""
        return f"{_FUNCTIONS[self._target]}({self._key!r}{range_end})"

    def __eq__(self, operand: object) -> Comparison:  # type: ignore[override]
        return self._compare(CompareResult.EQUAL, operand)

    def __ne__(self, operand: object) -> Comparison:  # type: ignore[override]
        return self._compare(CompareResult.NOT_EQUAL, operand)

    def __gt__(self, operand: object) -> Comparison:
        return self._compare(CompareResult.GREATER, operand)

    def __lt__(self, operand: object) -> Comparison:
        return self._compare(CompareResult.LESS, operand)

    def __ge__(self, operand: object) -> Comparison:
        return self._compare(CompareResult.GREATER, self._neighbour(operand, -1))

    def __le__(self, operand: object) -> Comparison:
        return self._compare(CompareResult.LESS, self._neighbour(operand, 1))

    def _neighbour(self, operand: object, step: int) -> object:
        """Returns the next lower or higher number, because the protocol has no operator for `>=`
        and `<=`."""
        # Values are bytes, so `>= x` cannot be rewritten as `> x - 1`.
        if self._target is CompareTarget.VALUE:
            raise InvalidRequest("a value can only be compared with ==, !=, > or <")
        number: object = getattr(operand, "id", operand)  # a Lease is compared by its ID
        return number + step if isinstance(number, int) else operand

    def _compare(self, result: CompareResult, operand: object) -> Comparison:
        wire_operand: bytes | int
        if self._target is CompareTarget.VALUE:
            if not isinstance(operand, str | bytes):
                raise InvalidRequest("a value must be compared with bytes or str")
            wire_operand = to_bytes(operand, "operand")
        else:
            number = getattr(operand, "id", operand)  # a Lease is compared by its ID
            if type(number) is not int or abs(number) > INT64_MAX:
                raise InvalidRequest(f"a {self._target.name.lower()} must be compared with an int")
            wire_operand = number
        wire = schema.compare(self._target, result, self._key, wire_operand, self._range_end)
        return Comparison(wire)


def value(key: str | bytes, range_end: str | bytes = b"") -> Subject:
    """Compares the value of a key. Every comparison is false if the key does not exist."""
    return Subject(CompareTarget.VALUE, key, range_end)


def version(key: str | bytes, range_end: str | bytes = b"") -> Subject:
    """Compares the number of puts since the key was created, which is 0 if the key does not
    exist."""
    return Subject(CompareTarget.VERSION, key, range_end)


def create_revision(key: str | bytes, range_end: str | bytes = b"") -> Subject:
    """Compares the revision at which the key was created, which is 0 if the key does not exist."""
    return Subject(CompareTarget.CREATE, key, range_end)


def mod_revision(key: str | bytes, range_end: str | bytes = b"") -> Subject:
    """Compares the revision of the key's last change, which is 0 if the key does not exist."""
    return Subject(CompareTarget.MOD, key, range_end)


def lease_of(key: str | bytes, range_end: str | bytes = b"") -> Subject:
    """Compares the lease that the key is attached to, which is 0 if there is none. The operand is a
    Lease or its ID."""
    return Subject(CompareTarget.LEASE, key, range_end)
