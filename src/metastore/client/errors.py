"""The client's exceptions, grouped by what the caller should do about them.

    MetastoreError
    ├── OperationalError       the call is valid, but the cluster cannot serve it right now
    │   ├── Unavailable        not applied: retry later, or check the cluster
    │   │   ├── NotRaftLeader  not applied: use `leader_address` (pinned clients only)
    │   │   └── ReplicaCorrupt not applied: the node's data is unreliable, so replace the node
    │   ├── OutcomeUnknown     the write may have been applied: read the keys before retrying
    │   ├── TimedOut           a lock or an election was not won in time: retry later
    │   ├── LeaseLost          the lease and its locks are gone: stop the work they protected
    │   └── RequestRefused     not applied: the state of the cluster does not allow the request
    │       ├── PermissionDenied   grant the permission, or use another token
    │       ├── WrongCluster   an endpoint belongs to another cluster: fix the endpoints
    │       ├── WrongVersion   the protocol versions differ: upgrade the node or the client
    │       ├── ClusterCorrupt the replicas differ: repair them before writing again
    │       └── Compacted      the revision was compacted: continue from the current state
    ├── ProgrammingError       a bug in the application: retrying will not help
    │   ├── InvalidRequest     an argument is invalid; the message names it
    │   │   └── ResponseTooLarge   the result is too large for one reply: set a limit, or scan
    │   ├── SettingsInvalid    a setting of `open` is invalid; the message names it
    │   └── ClientMisused      for example, a call from a signal handler, or a double release
    │       └── ClientClosed   the client was used after close(): create a new one
    ├── CommandRejected        a state machine rejected a command; this is the command's result
    ├── MachineStopped         the local copy of a state machine has stopped: see the message
    ├── NodeStopped            the node behind `open` cannot run: fix the cause
    │   └── BindFailed         an address is in use or is not local: choose another one
    └── BatchError             an exception group: some requests failed with the errors above

In a retry loop, catch OperationalError or one of its subclasses. Catching MetastoreError would hide
bugs in the application. All of these exceptions can be pickled.

RetryAfter and DoNotRetry, which your own code raises, are not MetastoreErrors. A handler for the
errors of the store therefore cannot swallow them, which would remove the message as a success.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from metastore.base.exception_groups import leaves_of
from metastore.transport.protocol.operations import Operation


def reduce_error(error: Exception) -> tuple[Any, ...]:
    """Replaces the default `__reduce__`, with which pickle calls the constructor with `args`. Some
    constructors take other arguments."""
    return _restored, (type(error), *error.args), error.__dict__


class MetastoreError(Exception):
    """The base class of all exceptions that MetaStore raises."""

    __reduce__ = reduce_error


def _restored(error_class: type[Exception], *args: Any) -> Exception:
    """Returns an error without calling its constructor. Pickle and copy add its attributes."""
    error = error_class.__new__(error_class, *args)
    error.args = args
    return error


class OperationalError(MetastoreError):
    """The request is valid, but the cluster could not serve it or refused it."""


class ProgrammingError(MetastoreError):
    """The application used the client incorrectly, so retrying will not help."""


class Unavailable(OperationalError):
    """No node could serve the request in time. If it was a write, it was not applied."""


class NotRaftLeader(Unavailable):
    """The client is pinned to a node that is not the Raft leader and cannot serve the request.

    This is rare, because followers normally forward or serve requests. However, a new member
    refuses reads until it has data.

    Attributes:
        leader_id: The ID of the leader, or 0 if the node does not know one.
        leader_address: The address of the leader, or "" if the node did not report it.
    """

    def __init__(self, message: str, leader_id: int = 0, leader_address: str = "") -> None:
        super().__init__(message)
        self.leader_id = leader_id
        self.leader_address = leader_address


class ReplicaCorrupt(Unavailable):
    """A node is quarantined because its data differs from the other replicas.

    Raised if the client is pinned to that node, or if no other node served the request in time. The
    message explains how to replace the node.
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
        error: The exception that describes the failure.
    """

    number: int
    operations: Sequence[Operation] = field(repr=False)
    error: MetastoreError

    def __post_init__(self) -> None:
        if isinstance(self.error, BatchError):  # the other operations of that batch were applied
            failed = [one for inner in self.error.failures for one in inner.operations]
            object.__setattr__(self, "operations", failed)

    def __str__(self) -> str:
        subject = getattr(self.operations[0], "key", getattr(self.operations[0], "queue", None))
        key = ""
        if type(subject) is bytes:
            key = f" (key {subject.decode(errors='backslashreplace')})"
        return f"number {self.number}{key}: {self.error}"


class BatchError(ExceptionGroup[MetastoreError], MetastoreError):
    """Some requests of a pipeline, or some operations of a batch, failed. The others succeeded.

    `failures` holds a FailedItem for each failure, in order. `except*` works as with any
    ExceptionGroup.
    """

    failures: tuple[FailedItem, ...]

    def __new__(cls, summary: str, failures: Sequence[FailedItem]) -> BatchError:
        """Adds the first failure to the text of `summary`."""
        text = f"{summary}; the first is {failures[0]}; `failures` lists all of them"
        group = super().__new__(cls, text, [failure.error for failure in failures])
        group.failures = tuple(failures)
        return group

    def derive(  # type: ignore[override]
        self, errors: Sequence[MetastoreError]
    ) -> BatchError:
        """Returns a group with only these errors and their failures, for `except*`."""
        # The error of a failed batch is a group, of which `errors` may contain only a part.
        parts = {id(leaf): error for error in errors for leaf in leaves_of(error)}
        failures = []
        for failure in self.failures:
            found = [parts[id(leaf)] for leaf in leaves_of(failure.error) if id(leaf) in parts]
            if found:
                failures.append(replace(failure, error=found[0]))
        if len(failures) == len(self.failures):
            return BatchError(self.args[0], failures)
        return BatchError(f"{len(failures)} of {len(self.failures)} failures", failures)


class TimedOut(OperationalError, TimeoutError):
    """Timed out waiting for a lock, an election or a job."""


class LeaseLost(OperationalError):
    """The lease has expired or been revoked, or the client can no longer be sure that it is valid.

    Another client may already hold the locks that depended on it. The `check` of a run or a leader
    also raises this error when its work has been told to stop.

    Attributes:
        lease_id: The ID of the lease.
        reason: How the lease was lost.
    """

    def __init__(self, lease_id: int, reason: str) -> None:
        super().__init__(f"lease {lease_id:x} is lost: {reason}")
        self.lease_id = lease_id
        self.reason = reason


def told_to_stop(lease_id: int, reason: str) -> LeaseLost:
    """Returns the error for work that must end as after a loss, although its lease is not lost."""
    error = LeaseLost(lease_id, reason)
    error.args = (reason,)
    return error


class CommandRejected(MetastoreError):
    """Raise this exception, or a subclass, in a state machine's `apply` to reject a command.

    The caller of `ReplicatedMachine.apply` receives the exception, and all copies continue with the
    next command.
    """


class MachineStopped(MetastoreError):
    """This process's copy of a state machine has stopped, because it could diverge from others.

    This happens if the state machine raises an undeclared exception, if its state cannot be saved
    or differs from the saved state, or if another process has a newer version. The next call
    reloads the saved state.

    Attributes:
        revision: The revision of the failed command, to pass to `skip`, or 0.
    """

    def __init__(self, message: str, revision: int = 0) -> None:
        super().__init__(message)
        self.revision = revision


class RequestRefused(OperationalError):
    """The cluster refused the request because of its current state or settings.

    For example, the store is full, a lease or member does not exist, or a change is not currently
    possible.

    Attributes:
        code: The gRPC status code: 5 if something does not exist, 8 if a limit has been reached, or
            9 if the state does not allow the request.
    """

    def __init__(self, message: str, code: int = 9) -> None:  # gRPC's FAILED_PRECONDITION
        super().__init__(message)
        self.code = code


class PermissionDenied(RequestRefused):
    """The client's token does not permit the request, or has been revoked."""

    def __init__(self, message: str) -> None:
        super().__init__(message, code=7)  # gRPC's PERMISSION_DENIED


class WrongCluster(RequestRefused):
    """The given endpoints do not all belong to one cluster."""


class WrongVersion(RequestRefused):
    """The node does not support the protocol version of this client, or some nodes are too old for
    a message of an outbox."""


class ClusterCorrupt(RequestRefused):
    """The replicas differ, and no majority of them has the same data.

    Reads still work, but each replica returns its own data. Writes are refused until an operator
    has checked the cluster with `metastore check`.
    """

    def __init__(self, message: str) -> None:
        super().__init__(message, code=15)  # gRPC's DATA_LOSS


class Compacted(RequestRefused):
    """The requested revision has been compacted.

    Attributes:
        revision: The oldest revision that is still available, or 0 if the node did not report it.
    """

    def __init__(self, message: str, revision: int = 0) -> None:
        super().__init__(message, code=11)  # gRPC's OUT_OF_RANGE
        self.revision = revision


class InvalidRequest(ProgrammingError):
    """The request is invalid and can never succeed as it is.

    Attributes:
        code: The gRPC status code: 3 for an invalid argument, or 12 if the node does not support
            the request.
    """

    def __init__(self, message: str, code: int = 3) -> None:
        super().__init__(message)
        self.code = code


class ResponseTooLarge(InvalidRequest):
    """The result of a read is too large for one reply. Set a limit, or use `scan`."""


class SettingsInvalid(ProgrammingError):
    """The folder or a setting passed to `open`, or a file named by a setting, cannot be used."""


class ClientMisused(ProgrammingError):
    """The client, or an object that it returned, was used in a way that is not allowed.

    Examples are calling the client from a signal handler that interrupted it, using the parent's
    pipeline or lease after a fork, releasing an acquisition twice, campaigning with one Election
    from two threads, and using a closed pipeline or mirror.
    """


class ClientClosed(ClientMisused):
    """The client was used after close()."""


class NodeStopped(MetastoreError):
    """The node that serves a folder cannot run. The message gives the reason."""


class BindFailed(NodeStopped):
    """The node that serves a folder cannot listen on one of its addresses."""
