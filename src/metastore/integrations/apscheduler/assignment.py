"""Which process runs a job: the first candidate of the election that wants it.

Each process registers the jobs that it *wants* and those that it *holds*. It takes a job that
nobody holds, and may run it once it has seen that it is the only holder. It gives up a job only
while the job is not running, so the executor of one process enforces `max_instances` for all.

The value of a candidate is the name of its registration. A leader without a registration may have
any job, because it has just started. Then nobody else runs anything.
"""

import threading
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass

import msgspec

from metastore.activity.participants import name_or_none
from metastore.client.arguments import prefix_range
from metastore.client.client import Client
from metastore.client.errors import ClientClosed, Compacted, OutcomeUnknown, Unavailable
from metastore.client.process.log import LOG
from metastore.client.recipes.registry import Registration
from metastore.client.results import KeyValue
from metastore.client.watch import Watch
from metastore.integrations.waiting import RETRY_S

_ELECTION = b"_elections/leader"
_REGISTRY = b"_schedulers"
# One range has the election and the registry, without the run times, which change all the time.
_KEYS = (_ELECTION + b"/", prefix_range(_REGISTRY + b"/")[1])
RUN_POLL_S = 0.05  # how often to look whether a job that must be given up is still running


class Claims(msgspec.Struct, frozen=True):
    """The value of a registration. A job is the digest of its name."""

    wants: frozenset[str] = frozenset()
    holds: frozenset[str] = frozenset()


@dataclass(frozen=True, slots=True)
class Permit:
    """This process's permission to run jobs, valid while its candidate's key exists."""

    leader: KeyValue
    candidate: KeyValue
    jobs: frozenset[str]
    wanted_by_any: frozenset[str]

    @property
    def is_leader(self) -> bool:
        return self.leader is self.candidate


class Assignment:
    """Keeps the claims of this process up to date, in a thread.

    Args:
        store: The namespace of the scheduler.
        process: The value of this process in the election.
        running: Returns the jobs that are running in this process. Called under `lock`.
        on_change: Called when `permit` has changed.
    """

    def __init__(
        self,
        store: Client,
        process: str,
        ttl_s: int,
        running: Callable[[], Iterable[str]],
        on_change: Callable[[], None],
    ) -> None:
        self._store, self._process, self._ttl_s = store, process, ttl_s
        self._running, self._on_change = running, on_change
        # Whoever reads `permit` to start a run holds this lock until `running` includes the run.
        self.lock = threading.RLock()
        self.permit: Permit | None = None
        self._wants: frozenset[str] | None = None  # None until the scheduler has added its jobs
        self._claims = Claims()
        self._is_published = False
        self._registration: Registration | None = None
        self._watch: Watch | None = None
        self._is_outdated = False
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._run, name="metastore-apscheduler", daemon=True)

    def want(self, jobs: frozenset[str]) -> None:
        previous, self._wants = self._wants, jobs
        if previous is None:
            self._thread.start()
        elif previous != jobs:
            self._wake()

    def doubt(self) -> None:
        """Withdraws the permit until the store has confirmed it."""
        self.permit = None
        self._wake()

    def stop(self) -> None:
        self._stopped.set()
        self.doubt()
        if self._thread.is_alive():
            self._thread.join(self._ttl_s)

    def _wake(self) -> None:
        self._is_outdated = True
        if (watch := self._watch) is not None:
            watch.close()

    def _run(self) -> None:
        with suppress(ClientClosed):
            while not self._stopped.is_set():
                try:
                    self._update_and_wait()
                except ClientClosed:
                    raise
                except Compacted:
                    continue
                except Exception as error:
                    self.permit = None
                    # The election already warns about an outage.
                    is_outage = isinstance(error, Unavailable | OutcomeUnknown)
                    log = LOG.debug if is_outage else LOG.error
                    log("cannot assign the jobs of APScheduler, retrying: error=%r", error)
                    self._stopped.wait(RETRY_S)
            if self._registration is not None:
                self._registration.close()
        self.permit = None

    def _update_and_wait(self) -> None:
        self._is_outdated = False
        revision, candidates, others = self._read()
        own = next((one for one in candidates if one.value == self._process.encode()), None)
        wants = self._wants or frozenset()
        is_led = own is not None and (own is candidates[0] or candidates[0].value in others)
        ahead = candidates[: candidates.index(own)] if own else []
        free = wants.difference(*(others[one.value].wants for one in ahead if one.value in others))
        assigned = free if is_led else frozenset()
        held_elsewhere = frozenset().union(*(one.holds for one in others.values()))
        with self.lock:
            previous, self.permit = self.permit, None
            if own is not None and is_led:
                # `_claims` was written before the read, so any other holder is in the view.
                jobs = (assigned & self._claims.holds) - held_elsewhere
                wanted = wants.union(*(one.wants for one in others.values()))
                self.permit = Permit(candidates[0], own, jobs, wanted)
            has_changed = self.permit != previous
            leaving = self._claims.holds.intersection(self._running()) - assigned
        if has_changed:
            self._on_change()
        taken = assigned - (held_elsewhere - self._claims.holds)
        if (claims := Claims(wants, taken | leaving)) != self._claims or not self._is_published:
            self._publish(claims)
        else:
            self._wait(revision, leaving)

    def _read(self) -> tuple[int, list[KeyValue], dict[bytes, Claims]]:
        """Returns the revision, the candidates in their order, and the claims of the others."""
        found = self._store.range(*_KEYS)
        candidates = [one for one in found if name_or_none(one.key, one.lease) == _ELECTION]
        others = {
            one.key.rpartition(b"/")[2]: one.json(Claims)
            for one in found
            if one.key.startswith(_REGISTRY + b"/#")
        }
        others.pop(self._process.encode(), None)
        return found.revision, sorted(candidates, key=lambda one: one.create_revision), others

    def _publish(self, claims: Claims) -> None:
        value = msgspec.json.encode(claims)
        # If the write fails, either value may be stored.
        self._is_published = False
        self._claims = Claims(holds=self._claims.holds & claims.holds)
        if self._registration is None:
            registry = self._store.registry(_REGISTRY)
            self._registration = registry.register(self._process, value, ttl_s=self._ttl_s)
        else:
            self._registration.set_value(value)
        self._claims, self._is_published = claims, True

    def _wait(self, revision: int, leaving: frozenset[str]) -> None:
        """Waits for a change in the store or in this process, or for the end of a run."""
        with self._store.watch(*_KEYS, start_revision=revision + 1) as self._watch:
            while not (self._is_outdated or self._stopped.is_set()):
                if self._watch.get(RUN_POLL_S if leaving else None) or not leaving:
                    return
                with self.lock:
                    if not leaving.issubset(self._running()):
                        return
