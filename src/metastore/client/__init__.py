"""The Python client of MetaStore: `Client`, its results and its errors.

    client         the class Client; its methods are in calls/ and in coordination.py
    errors         all errors as a tree, sorted by what the caller must do
    results, ops   the results of calls, and the operations of transactions; also member_results.py
    keys, members  key ranges and member definitions; comparisons.py builds conditions
    tokens         the operations on tokens, and their results
    target         selects the cluster from arguments or variables; arguments.py checks arguments
    process_bound  objects that belong to one process, and what a fork does to them
    futures        pipelines: many requests in flight
    recipes/       locks, queues and more; leases/ renews their leases; watches/ has the watches
    jobs/          `every` and `once`: jobs that run in one process
    machines/      replicated state machines
    connections/   sends the requests and decides about retries
    aio/           the client for asyncio
    folder/        `open`: a node for a folder, which the processes of a program share
    cluster/       status, health and backups of a whole cluster
    integrations/  APScheduler, Celery and pydantic-settings, as `metastore.integrations`
    command/       the `metastore` command; with `folder` the only part that can import the node

The package `metastore` (in root/) exports the same names. A name is loaded on its first use, so
that `--help` of a command does not import the socket library.
"""

import logging
from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from metastore.client import aio, members, ops
    from metastore.client.calls.admin import Admin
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
        AnswerTooLarge,
        BindFailed,
        ClientClosed,
        ClientMisused,
        ClusterCorrupt,
        Compacted,
        FailedRequest,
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
        Rejected,
        ReplicaCorrupt,
        RequestRefused,
        RequestsFailed,
        SettingsInvalid,
        TimedOut,
        Unavailable,
        WrongCluster,
        WrongVersion,
    )
    from metastore.client.folder.opening import open
    from metastore.client.futures import Future, Pipeline
    from metastore.client.jobs.function import Tick
    from metastore.client.jobs.periodic import PeriodicJob
    from metastore.client.keys import ALL_KEYS, prefix_range
    from metastore.client.machines.machine import StateMachine
    from metastore.client.machines.replicated import ReplicatedMachine
    from metastore.client.recipes.barrier import Barrier
    from metastore.client.recipes.counter import Counter
    from metastore.client.recipes.election import Election
    from metastore.client.recipes.job import DeadJob, Job
    from metastore.client.recipes.leader import Leader, Leadership
    from metastore.client.recipes.lease import Lease
    from metastore.client.recipes.lock import Lock, Semaphore
    from metastore.client.recipes.mirror import Mirror, MirrorEvent
    from metastore.client.recipes.registry import Registration, Registry
    from metastore.client.recipes.work_queue import Queue
    from metastore.client.results import (
        AddResult,
        AlarmList,
        ClaimResult,
        DeleteResult,
        HashResult,
        KeyValue,
        Member,
        PutResult,
        RangeResult,
        Refused,
        TimeToLive,
        TxnResult,
    )
    from metastore.client.tokens import TokenInfo
    from metastore.client.watches.watch import Event, Revision, Watch

__all__ = [
    "ALL_KEYS",
    "AddResult",
    "Admin",
    "AlarmList",
    "AnswerTooLarge",
    "Barrier",
    "BindFailed",
    "ClaimResult",
    "Client",
    "ClientClosed",
    "ClientMisused",
    "ClusterCorrupt",
    "Compacted",
    "Comparison",
    "Counter",
    "DeadJob",
    "DeleteResult",
    "Election",
    "Event",
    "FailedRequest",
    "Future",
    "HashResult",
    "InvalidRequest",
    "Job",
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
    "RaftStatus",
    "RangeResult",
    "Refused",
    "Registration",
    "Registry",
    "Rejected",
    "ReplicaCorrupt",
    "ReplicatedMachine",
    "RequestRefused",
    "RequestsFailed",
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
    "errors",
    "results",
    "tokens",
    "keys",
    "comparisons",
    "client",
    "futures",
    "calls.admin",
    "cluster.node_status",
    "recipes.lease",
    "recipes.lock",
    "recipes.election",
    "recipes.leader",
    "recipes.work_queue",
    "recipes.registry",
    "recipes.mirror",
    "recipes.counter",
    "recipes.barrier",
    "jobs.function",
    "jobs.periodic",
    "machines.machine",
    "machines.replicated",
    "watches.watch",
    "folder.opening",
)

# Without this handler, Python prints warnings to stderr. The program decides where log messages go.
logging.getLogger("metastore.client").addHandler(logging.NullHandler())


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})


# A type checker that sees this function would accept misspelled names.
if not TYPE_CHECKING:

    def __getattr__(name: str) -> Any:
        if name in _SUBMODULES:
            return import_module(f"metastore.client.{name}")
        if name in __all__:
            for module_name in _MODULES:
                module = import_module(f"metastore.client.{module_name}")
                if hasattr(module, name):
                    return getattr(module, name)
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
