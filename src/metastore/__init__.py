"""MetaStore: jobs, locks, leaders and configuration for the processes of a Python program.

    embedded/      `open`: a node for a folder, which the processes of a program share
    client/        the client library; aio.py, members.py and ops.py export parts of it
    integrations/  APScheduler, Celery and pydantic-settings
    testing/       the test kit, with the simulator
    cli/           the `metastore` command
    gateway/       the process that serves the next two for a node
    etcd/          the etcd v3 API
    dashboard/     the page for browsers
    node/          one node: Raft, and the loop that drives it
    engines/       the state machine, its two stores and their logs
    health/        the rules that judge a cluster; metrics/ has the metrics for Prometheus
    transport/     the sockets and the protocol
    base/          files, clocks and calls of the operating system

A public name is loaded on its first use, because every `import metastore.node` also runs this
module, and a node does not need the client.
"""

from importlib import import_module
from importlib.util import find_spec
from typing import TYPE_CHECKING, Any

if find_spec("fcntl") is None:
    raise ImportError(
        "MetaStore needs Linux or macOS, so on Windows, run it in WSL (`wsl --install`)."
    )

__version__ = "0.1.0"

if TYPE_CHECKING:
    from metastore import aio, members, ops
    from metastore.client.admin import Admin
    from metastore.client.arguments import ALL_KEYS, prefix_range
    from metastore.client.client import Client
    from metastore.client.cluster.node_status import NodeStatus, RaftStatus
    from metastore.client.comparisons import (
        Comparison,
        create_revision,
        lease_of,
        mod_revision,
        value,
        version,
    )
    from metastore.client.errors import (
        BatchError,
        BindFailed,
        ClientClosed,
        ClientMisused,
        ClusterCorrupt,
        CommandRejected,
        Compacted,
        FailedItem,
        InvalidRequest,
        LeaseLost,
        MachineStopped,
        MetastoreError,
        NodeStopped,
        NotRaftLeader,
        OperationalError,
        OutcomeUnknown,
        PermissionDenied,
        ProgrammingError,
        ReplicaCorrupt,
        RequestRefused,
        ResponseTooLarge,
        SettingsInvalid,
        TimedOut,
        Unavailable,
        WrongCluster,
        WrongVersion,
    )
    from metastore.client.jobs.function import Tick
    from metastore.client.jobs.periodic import PeriodicJob
    from metastore.client.machines.machine import StateMachine
    from metastore.client.machines.replicated import ReplicatedMachine
    from metastore.client.pipeline import Future, Pipeline
    from metastore.client.recipes.barrier import Barrier
    from metastore.client.recipes.counter import Counter
    from metastore.client.recipes.election import Election
    from metastore.client.recipes.leader import Leader, Leadership
    from metastore.client.recipes.lease import Lease
    from metastore.client.recipes.lock import Lock, Semaphore
    from metastore.client.recipes.mirror import Mirror, MirrorEvent
    from metastore.client.recipes.registry import Registration, Registry
    from metastore.client.recipes.work_queue import DeadMessage, Queue, QueueMessage
    from metastore.client.results import (
        AddResult,
        AlarmList,
        ClaimResult,
        DeleteResult,
        ErrorResult,
        HashResult,
        KeyValue,
        Member,
        PutResult,
        RangeResult,
        TimeToLive,
        TxnResult,
    )
    from metastore.client.tokens import TokenInfo
    from metastore.client.watch import Event, Revision, Watch
    from metastore.embedded.opening import open

__all__ = [
    "ALL_KEYS",
    "AddResult",
    "Admin",
    "AlarmList",
    "Barrier",
    "BatchError",
    "BindFailed",
    "ClaimResult",
    "Client",
    "ClientClosed",
    "ClientMisused",
    "ClusterCorrupt",
    "CommandRejected",
    "Compacted",
    "Comparison",
    "Counter",
    "DeadMessage",
    "DeleteResult",
    "Election",
    "ErrorResult",
    "Event",
    "FailedItem",
    "Future",
    "HashResult",
    "InvalidRequest",
    "KeyValue",
    "Leader",
    "Leadership",
    "Lease",
    "LeaseLost",
    "Lock",
    "MachineStopped",
    "Member",
    "MetastoreError",
    "Mirror",
    "MirrorEvent",
    "NodeStatus",
    "NodeStopped",
    "NotRaftLeader",
    "OperationalError",
    "OutcomeUnknown",
    "PeriodicJob",
    "PermissionDenied",
    "Pipeline",
    "ProgrammingError",
    "PutResult",
    "Queue",
    "QueueMessage",
    "RaftStatus",
    "RangeResult",
    "Registration",
    "Registry",
    "ReplicaCorrupt",
    "ReplicatedMachine",
    "RequestRefused",
    "ResponseTooLarge",
    "Revision",
    "Semaphore",
    "SettingsInvalid",
    "StateMachine",
    "Tick",
    "TimeToLive",
    "TimedOut",
    "TokenInfo",
    "TxnResult",
    "Unavailable",
    "Watch",
    "WrongCluster",
    "WrongVersion",
    "__version__",
    "aio",
    "create_revision",
    "lease_of",
    "members",
    "mod_revision",
    "open",
    "ops",
    "prefix_range",
    "value",
    "version",
]

_SUBMODULES = ("aio", "members", "ops")
_MODULES = (
    "client.errors",
    "client.results",
    "client.tokens",
    "client.arguments",
    "client.comparisons",
    "client.client",
    "client.pipeline",
    "client.admin",
    "client.cluster.node_status",
    "client.recipes.lease",
    "client.recipes.lock",
    "client.recipes.election",
    "client.recipes.leader",
    "client.recipes.work_queue",
    "client.recipes.registry",
    "client.recipes.mirror",
    "client.recipes.counter",
    "client.recipes.barrier",
    "client.jobs.function",
    "client.jobs.periodic",
    "client.machines.machine",
    "client.machines.replicated",
    "client.watch",
    "embedded.opening",
)


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})


# A type checker that sees this function would accept misspelled names.
if not TYPE_CHECKING:

    def __getattr__(name: str) -> Any:
        if name in _SUBMODULES:
            return import_module(f"metastore.{name}")
        if name in __all__:
            for module_name in _MODULES:
                module = import_module(f"metastore.{module_name}")
                if hasattr(module, name):
                    return getattr(module, name)
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
