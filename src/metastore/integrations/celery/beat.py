"""A scheduler that lets `celery beat` run on every machine.

Tasks are sent from the leader's thread. Beat handles SIGTERM by raising an exception in its main
thread, which could otherwise strike between recording a run and sending its message.
"""

from celery.beat import PersistentScheduler, ScheduleEntry, Scheduler, Service

from metastore.client.arguments import to_ttl
from metastore.client.client import Client
from metastore.client.recipes.contender import TTL_S
from metastore.client.recipes.leader import Leader
from metastore.embedded.opening import open as open_folder
from metastore.integrations.celery.stores import KEYS, store_of
from metastore.integrations.last_runs import CLOCK_CHECK_S, LastRuns, lead
from metastore.integrations.urls import SCHEME


class LeaderScheduler(Scheduler):  # type: ignore[misc]
    """Sends the tasks of `beat_schedule` only while this process is the leader.

    A new leader continues after the last run of each scheduled task. The scheduler reads these
    settings of the Celery app:

    * `metastore_folder`: the folder to pass to `metastore.open`. Defaults to the broker's store if
      the broker is MetaStore, and to "celerybeat-store" otherwise.
    * `metastore_name`: the key prefix. Defaults to "_celery/beat/" followed by the app's name.
    * `metastore_ttl_s`: how many seconds it takes to replace a leader that is hung or unreachable.
      Defaults to 10.
    """

    _leader: Leader | None = None
    _runs: LastRuns

    def open_store(self) -> Client:
        """Returns the client. Override this to use a different client, such as a namespace."""
        conf = self.app.conf
        if "metastore_folder" not in conf and str(conf.broker_write_url).startswith(SCHEME):
            return store_of(conf.broker_write_url, conf.broker_transport_options).client
        return open_folder(conf.get("metastore_folder", "celerybeat-store"))

    def setup_schedule(self) -> None:
        # In the order of the base class, the merge would remove the default entries again.
        self.merge_inplace(self.app.conf.beat_schedule)
        self.install_default_entries(self.schedule)

    def tick(self) -> float:
        if self._leader is None:
            name = self.app.conf.get("metastore_name", f"{KEYS}beat/{self.app.main}")
            ttl_s = to_ttl(self.app.conf.get("metastore_ttl_s", TTL_S))
            self._leader = lead(self.open_store(), name, self._lead, ttl_s)
        return float(self.max_interval)

    def reserve(self, entry: ScheduleEntry) -> ScheduleEntry:
        # Connect to the broker before recording the run, so that the task stays due in an outage.
        _ = self.producer
        following = next(entry)
        self._runs.record({entry.name: following.last_run_at}, self.schedule)
        self.schedule[entry.name] = following
        return following

    def close(self) -> None:
        if self._leader is not None:
            self._leader.stop()
        super().close()

    @property
    def info(self) -> str:
        return "    . sends tasks only while it is the leader"

    def _lead(self, runs: LastRuns) -> None:
        self.app.set_current()
        self._runs = runs
        for name, entry in self.schedule.items():
            if name in runs.times:
                # A crontab compares the local hour, in the zone of the app or of its `nowfun`.
                # The times of a naive `nowfun` must be naive, or Celery compares them in two zones.
                last, zone = runs.times[name], entry.default_now().tzinfo
                entry.last_run_at = last.astimezone(zone) if zone else last.replace(tzinfo=None)
        # The wait for the first run of a new entry must not begin again at each hand-over.
        runs.record({name: one.last_run_at for name, one in self.schedule.items()}, self.schedule)
        self.populate_heap()
        self.logger.info("beat: This process is now the leader.")
        runs.check_clock(self.schedule)
        while not runs.lost.wait(min(max(super().tick() or 0, 0), CLOCK_CHECK_S)):
            runs.check_clock(self.schedule)


def replace_default_scheduler(sender: Service) -> None:
    """Runs at `beat_init` if MetaStore is the broker. By default, each beat would send every task.

    `celery beat` chooses its scheduler before any signal, so the default one exists by now.
    """
    if type(sender.scheduler) is PersistentScheduler:
        # Keep the last run times, which may have been recorded with another broker.
        entries = dict(sender.scheduler.schedule)
        sender.scheduler.close()
        sender.scheduler = LeaderScheduler(sender.app, entries, sender.max_interval, lazy=True)
        sender.scheduler.logger.info(
            "beat: Using LeaderScheduler instead of the default scheduler."
        )
