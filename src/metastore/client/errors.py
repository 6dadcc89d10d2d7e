"""The errors of the client, sorted by what the caller must do.

    MetastoreError
    ├── OperationalError       the program is correct, but the cluster cannot serve the request now
    │   ├── Unavailable        not applied: try again later, or check the cluster
    │   │   ├── NotRaftLeader  not applied: use `leader_address` (only for pinned clients)
    │   │   └── ReplicaCorrupt not applied: the data of the node are unreliable; replace the node
    │   ├── OutcomeUnknown     the write may have been applied: read the keys before you repeat it
    │   ├── TimedOut           a lock was not free, or an election not won, in time: try again later
    │   ├── LeaseLost          the lease ended, with its locks and keys: stop the work they protect
    │   └── RequestRefused     not applied: the state of the cluster does not allow the request
    │       ├── PermissionDenied   give this client's key the permission, or use another key
    │       ├── WrongCluster   the endpoint belongs to another cluster: change the endpoints
    │       ├── WrongVersion   the node has another protocol version: upgrade the node or the client
    │       ├── ClusterCorrupt the replicas differ: repair them before the next write
    │       └── Compacted      the revision was compacted: read the current state and continue there
    ├── ProgrammingError       the program is wrong: correct the program, a retry cannot help
    │   ├── InvalidRequest     an argument is wrong, and the message names it
    │   │   └── ResponseTooLarge   the result exceeds one message: set a limit, or use scan
    │   ├── SettingsInvalid    a setting of `open` is wrong, and the message names it
    │   └── ClientMisused      a client used in a signal handler, or an unheld lock
    │       └── ClientClosed   a client used after close(): create a new one
    ├── CommandRejected        a state machine refused a command: this is the result of the command
    ├── MachineStopped         the copy of a state machine cannot go on: the message has the remedy
    ├── NodeStopped            the node of `open` cannot run: remove the cause
    │   └── BindFailed         an address is in use, or not of this machine: choose another one
    └── BatchError             a group: some of several requests failed, each with an error above

In a retry loop, catch OperationalError or one of its subclasses, but never MetastoreError.
Otherwise the loop would hide mistakes in the program. All errors can be pickled.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from metastore.transport.protocol.operations import Operation


class MetastoreError(Exception):
    """Base class of all errors that this client raises on purpose."""

    def __reduce__(self) -> tuple[Any, ...]:
        # By default, pickle calls the constructor with `args`, but some constructors take other
        # arguments.
        return _restored, (type(self), *self.args), self.__dict__


def _restored(error_class: type[MetastoreError], *args: Any) -> MetastoreError:
    """Returns an error without calling its constructor. Pickle and copy add its attributes."""
    error = error_class.__new__(error_class, *args)
    error.args = args
    return error


class OperationalError(MetastoreError):
    """The request is correct, but the cluster could not serve it or refused it."""


class ProgrammingError(MetastoreError):
    """The program uses the client in a way that can never work."""


class Unavailable(OperationalError):
    """No node could serve the request in time. A write was certainly not added to the log."""


class NotRaftLeader(Unavailable):
    """The client is pinned to a node that is not the Raft leader.

    Followers usually forward or serve a request. A new member refuses reads until it has data.
    `leader_id` and `leader_address` name the leader if the node has reported it.
    """

    def __init__(self, message: str, leader_id: int = 0, leader_address: str = "") -> None:
        super().__init__(message)
        self.leader_id = leader_id  # 0 if the node has not found a leader
        self.leader_address = leader_address  # "" if the address was not reported


class ReplicaCorrupt(Unavailable):
    """The data of a node differ from those of the other replicas, so the node serves no requests.

    The client is pinned to this node, or no other node could serve the request in time. The message
    explains how to replace the node.
    """


class OutcomeUnknown(OperationalError):
    """The client sent a write but received no reply in time.

    The write may have been applied, may still be applied later, or may be lost. Read the keys
    before you decide whether to repeat the write.
    """


@dataclass(frozen=True, slots=True)
class FailedItem:
    """One request of a pipeline, or one operation of a batch, that failed.

    Attributes:
        number: The position of the request or operation, starting at 0.
        operations: The failed operations, which can be passed to `batch` again.
        error: The reason of the failure.
    """

    number: int
    operations: Sequence[Operation] = field(repr=False)
    error: MetastoreError

    def __str__(self) -> str:
        subject = getattr(self.operations[0], "key", getattr(self.operations[0], "queue", None))
        key = ""
        if type(subject) is bytes:
            key = f" (key {subject.decode(errors='backslashreplace')})"
        return f"number {self.number}{key}: {self.error}"


class BatchError(ExceptionGroup[MetastoreError], MetastoreError):
    """Some requests of a pipeline, or some operations of a batch, failed. The others succeeded.

    `failures` contains the failed ones in their order. `except*` works as for every ExceptionGroup.
    """

    failures: tuple[FailedItem, ...]

    def __new__(cls, summary: str, failures: Sequence[FailedItem]) -> "BatchError":
        """Adds the first failure to the text of `summary`."""
        text = f"{summary}; the first is {failures[0]}; `failures` lists all of them"
        group = super().__new__(cls, text, [failure.error for failure in failures])
        group.failures = tuple(failures)
        return group

    def derive(  # type: ignore[override]
        self, errors: Sequence[MetastoreError]
    ) -> "BatchError":
        """Returns a group with only these errors and their failures, for `except*`."""
        # The error of a failed batch is a group, of which `errors` may contain only a part.
        parts = {id(leaf): error for error in errors for leaf in _leaves(error)}
        failures = []
        for failure in self.failures:
            found = [parts[id(leaf)] for leaf in _leaves(failure.error) if id(leaf) in parts]
            if found:
                failures.append(replace(failure, error=found[0]))
        if len(failures) == len(self.failures):
            return BatchError(self.args[0], failures)
        return BatchError(f"{len(failures)} of {len(self.failures)} failures", failures)


def _leaves(error: Exception) -> list[Exception]:
    """Returns the errors of a group and of the groups in it, or the error itself."""
    if not isinstance(error, BatchError):
        return [error]
    return [leaf for inner in error.exceptions for leaf in _leaves(inner)]


class TimedOut(OperationalError, TimeoutError):
    """Another client held the lock, or was the elected leader, until the waiting time was over."""


class LeaseLost(OperationalError):
    """The lease has ended, or the client can no longer be sure that the lease is valid.

    Another client may already hold the locks and keys of this lease. `reason` describes how the
    lease was lost.
    """

    def __init__(self, lease_id: int, reason: str) -> None:
        super().__init__(f"lease {lease_id:x} is lost: {reason}")
        self.lease_id = lease_id
        self.reason = reason


class CommandRejected(MetastoreError):
    """Raise this error, or a subclass, in `apply` of a state machine to refuse a command.

    The caller of ReplicatedMachine.apply gets the error, and all copies go on with the next
    command.
    """


class MachineStopped(MetastoreError):
    """The copy of a state machine in this process has stopped, because it could differ from others.

    The state machine has raised an exception that is not a result, its state cannot be saved or
    differs from the saved one, or another process has a newer version. The next call starts again
    from the saved state. `revision` names the failed command for `skip`, or is 0.
    """

    def __init__(self, message: str, revision: int = 0) -> None:
        super().__init__(message)
        self.revision = revision


class RequestRefused(OperationalError):
    """The cluster refused the request because of its current state or settings.

    For example, the store is full, a lease or member does not exist, or a change is not possible
    now. `code` is the status code of gRPC for this: 5 if something does not exist, 8 if a limit is
    reached, or 9 if the state does not allow the request.
    """

    def __init__(self, message: str, code: int = 9) -> None:  # FAILED_PRECONDITION
        super().__init__(message)
        self.code = code


class PermissionDenied(RequestRefused):
    """The cluster recognized the client's key, but the key has no permission for the request."""

    def __init__(self, message: str) -> None:
        super().__init__(message, code=7)  # gRPC's PERMISSION_DENIED


class WrongCluster(RequestRefused):
    """The given endpoints do not all belong to one cluster."""


class WrongVersion(RequestRefused):
    """The node does not support the protocol version of this client."""


class ClusterCorrupt(RequestRefused):
    """The replicas of the cluster differ, and there is no majority of equal replicas.

    Reads still work, but each replica returns its own data. Writes are refused until an operator
    has checked the cluster (`metastore check`).
    """

    def __init__(self, message: str) -> None:
        super().__init__(message, code=15)  # transport.schema.Code.DATA_LOSS


class Compacted(RequestRefused):
    """The requested revision was removed by a compaction. `revision` is the oldest revision that is
    still available, or 0 if the node did not report it."""

    def __init__(self, message: str, revision: int = 0) -> None:
        super().__init__(message, code=11)  # transport.schema.Code.OUT_OF_RANGE
        self.revision = revision


class InvalidRequest(ProgrammingError):
    """The request can never succeed without a change. `code` is a status code of gRPC: 3 if an
    argument is wrong, or 12 if the node does not support the request."""

    def __init__(self, message: str, code: int = 3) -> None:
        super().__init__(message)
        self.code = code


class ResponseTooLarge(InvalidRequest):
    """The result of a read is too large for one message."""


class SettingsInvalid(ProgrammingError):
    """The folder or a setting of `open`, or a file that a setting names, cannot be used."""


class ClientMisused(ProgrammingError):
    """The program used the client in a signal handler that interrupted the client, or a pipeline or
    a lease of the parent in a forked process. Or the program released a lock that it does not hold,
    used one lock object in two threads at a time, or used a closed pipeline or mirror."""


class ClientClosed(ClientMisused):
    """The client was used after close()."""


class NodeStopped(MetastoreError):
    """The node of a folder cannot run. The message has the reason."""


class BindFailed(NodeStopped):
    """The node of a folder cannot start, because it cannot listen on one of its addresses."""
