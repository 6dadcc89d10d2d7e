"""The second check of a round, with metastore.histories. Searches for an order of all operations
that explains all results.

This check uses only the values. order.py uses the revisions.
"""

from collections.abc import Sequence

from fault_runs.checks.as_history import as_history
from fault_runs.records import Operation

from metastore.histories.search.linearizability import check_linearizability


def check_values(operations: Sequence[Operation]) -> list[str]:
    """Returns the problems found and the checks that could not be decided. The list is empty if
    there are none.
    """
    return [str(finding) for finding in check_linearizability(as_history(operations))]
