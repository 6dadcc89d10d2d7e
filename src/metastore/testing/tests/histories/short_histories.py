"""Shorthands for operations in tests: `ok("a", 0, 1, Put("x", "1"))`, `unknown(...)`, `read`."""

import math

from metastore.testing.histories import (
    Call,
    Get,
    History,
    Operation,
    Outcome,
    Put,
    Result,
    Verdict,
    check,
)
from metastore.testing.histories.calls import found


def ok(
    client: str, invoked: float, returned: float, call: Call, result: Result | None = None
) -> Operation:
    return Operation(
        client=client, call=call, invoked=invoked, returned=returned, outcome=Outcome.OK,
        result=result,
    )  # fmt: skip


def unknown(client: str, invoked: float, call: Call, returned: float = math.inf) -> Operation:
    return Operation(client=client, call=call, invoked=invoked, returned=returned)


def failed(client: str, invoked: float, returned: float, call: Call) -> Operation:
    return Operation(
        client=client, call=call, invoked=invoked, returned=returned, outcome=Outcome.FAILED
    )


def read(client: str, invoked: float, returned: float, value: str | None) -> Operation:
    """Returns a successful read of the key "x"."""
    return ok(client, invoked, returned, Get("x"), found(value))


def put(client: str, invoked: float, returned: float, value: str) -> Operation:
    """Returns a successful put of the key "x"."""
    return ok(client, invoked, returned, Put("x", value))


def verdict_of(*operations: Operation) -> Verdict:
    return check(History.of(*operations))


def is_good(*operations: Operation) -> bool:
    return verdict_of(*operations).is_ok
