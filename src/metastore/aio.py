"""The asyncio client.

    async with aio.Client(endpoints) as client:
        await client.put("k", "v")

It has the same methods, results and errors as the threaded client.
"""

from metastore.client.activity.job_control import AsyncJob as Job
from metastore.client.admin import AsyncAdmin as Admin
from metastore.client.aio.client import Client
from metastore.client.aio.watch import Watch
from metastore.client.jobs.periodic import AsyncPeriodicJob as PeriodicJob
from metastore.client.jobs.tick import AsyncTick as Tick
from metastore.client.machines.replicated import AsyncReplicatedMachine as ReplicatedMachine
from metastore.client.queues.async_queue import AsyncQueue as Queue
from metastore.client.queues.consumed import AsyncConsumedMessage as ConsumedMessage
from metastore.client.queues.consumer import AsyncConsumer as Consumer
from metastore.client.queues.message import AsyncQueueMessage as QueueMessage
from metastore.client.recipes.acquisition import AsyncAcquisition as Acquisition
from metastore.client.recipes.barrier import AsyncBarrier as Barrier
from metastore.client.recipes.counter import AsyncCounter as Counter
from metastore.client.recipes.election import AsyncElection as Election
from metastore.client.recipes.leader import AsyncLeader as Leader
from metastore.client.recipes.leader import AsyncLeadership as Leadership
from metastore.client.recipes.lease import AsyncLease as Lease
from metastore.client.recipes.lock import AsyncLock as Lock
from metastore.client.recipes.lock import AsyncSemaphore as Semaphore
from metastore.client.recipes.mirror import AsyncMirror as Mirror
from metastore.client.recipes.rate_limit import AsyncRateLimit as RateLimit
from metastore.client.recipes.registry import AsyncRegistration as Registration
from metastore.client.recipes.registry import AsyncRegistry as Registry
from metastore.embedded.aio import open

__all__ = [
    "Acquisition",
    "Admin",
    "Barrier",
    "Client",
    "ConsumedMessage",
    "Consumer",
    "Counter",
    "Election",
    "Job",
    "Leader",
    "Leadership",
    "Lease",
    "Lock",
    "Mirror",
    "PeriodicJob",
    "Queue",
    "QueueMessage",
    "RateLimit",
    "Registration",
    "Registry",
    "ReplicatedMachine",
    "Semaphore",
    "Tick",
    "Watch",
    "open",
]
