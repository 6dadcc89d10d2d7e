"""Decides which requests only read, and so need no log entry.

Read together with schema.py, which exports `is_read_only`.
"""

from collections.abc import Sequence
from typing import Any

from metastore.transport.protocol import validation
from metastore.transport.protocol.auth_ops import AuthAction

# The headers that name the user of a request change nothing, so they count as reads.
_READS = frozenset(
    (
        validation.AS,
        validation.AS_TOKEN,
        validation.RANGE,
        validation.FILTERED_RANGE,
        validation.LEASE_TIME_TO_LIVE,
        validation.LEASES,
        validation.HASH,
        validation.ALARMS,
    )
)
_READING_ACTIONS = frozenset(
    map(
        int,
        (
            AuthAction.STATUS,
            AuthAction.CREDENTIALS,
            AuthAction.CHECK,
            AuthAction.USER_GET,
            AuthAction.USER_LIST,
            AuthAction.ROLE_GET,
            AuthAction.ROLE_LIST,
            AuthAction.TOKEN_LIST,
            AuthAction.TOKEN_GET,
        ),
    )
)


def is_read_only(operations: Sequence[Sequence[Any]]) -> bool:
    """Returns whether all operations only read.

    `operations` is a whole request or one branch of a transaction. validation.py must have checked
    the operations before.
    """
    for operation in operations:  # not a generator, which would cost two calls for every read
        if not (
            operation[0] in _READS
            or (operation[0] == validation.TXN and all(map(is_read_only, operation[2:])))
            or (operation[0] == validation.AUTH and operation[1] in _READING_ACTIONS)
        ):
            return False
    return True
