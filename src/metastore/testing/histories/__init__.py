"""Records what clients saw, and checks whether a correct store could have produced it.

    recorder = Recorder()                              # from any number of threads
    token = recorder.begin("client 1", Put("x", "1"))
    ...                                                # send the request to the store
    recorder.ok(token, Result(revision=7))             # or failed(token), or unknown(token)
    verdict = check(recorder.history())
    assert verdict.is_ok, str(verdict)

Start with calls.py and history.py, which define the recorded data. checking.py runs all checkers:
search/ (linearizability), revisions.py, counting.py, watching.py, locks.py and leases.py.
shrinking.py makes a failing history smaller, and formatting.py describes its operations.
encoding.py defines the file format of a history.
`python -m metastore.testing.histories FILE` checks a history that `save` has written. This package
imports nothing else of the project. The simulator, the tests and the tests of users record
histories.
"""

from metastore.testing.histories.calls import (
    Answer,
    Call,
    Compare,
    Delete,
    Existed,
    Found,
    Get,
    Increment,
    Item,
    Number,
    Put,
    Relation,
    Result,
    Step,
    Target,
    Txn,
    compare_and_set,
    compare_revision_and_set,
    found,
    text,
)
from metastore.testing.histories.checking import check
from metastore.testing.histories.encoding import BadHistory, load, save
from metastore.testing.histories.history import (
    Access,
    Change,
    History,
    Holding,
    Lease,
    Look,
    Operation,
    Outcome,
    Span,
    Watch,
)
from metastore.testing.histories.leases import LeaseBounds
from metastore.testing.histories.recorder import Recorder, Token
from metastore.testing.histories.verdict import Finding, Verdict

__all__ = [
    "Access",
    "Answer",
    "BadHistory",
    "Call",
    "Change",
    "Compare",
    "Delete",
    "Existed",
    "Finding",
    "Found",
    "Get",
    "History",
    "Holding",
    "Increment",
    "Item",
    "Lease",
    "LeaseBounds",
    "Look",
    "Number",
    "Operation",
    "Outcome",
    "Put",
    "Recorder",
    "Relation",
    "Result",
    "Span",
    "Step",
    "Target",
    "Token",
    "Txn",
    "Verdict",
    "Watch",
    "check",
    "compare_and_set",
    "compare_revision_and_set",
    "found",
    "load",
    "save",
    "text",
]
