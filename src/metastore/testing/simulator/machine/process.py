"""One process of a simulated node, from its start to its end.

Every event that a process schedules belongs to its SimulatedProcess. A paused process (SIGSTOP)
runs no events. When the process resumes, it runs all missed events at once. Events of a process
that has ended never run.
"""

from collections.abc import Callable

from metastore.testing.simulator.simulation import Simulation


class SimulatedProcess:
    """`on_error` is called with every error that an event of the process raises, including power
    losses."""

    def __init__(
        self, simulation: Simulation, name: str, on_error: Callable[[BaseException], None]
    ) -> None:
        self.simulation = simulation
        self.is_over = False
        self._name = name
        self._on_error = on_error
        self._is_asleep = False
        self._missed: list[tuple[Callable[[], None], str]] = []

    def after(self, delay_s: float, action: Callable[[], None], what: str) -> None:
        self.simulation.after(delay_s, lambda: self._run(action, what), f"{self._name} {what}")

    def _run(self, action: Callable[[], None], what: str) -> None:
        if self.is_over:
            return
        if self._is_asleep:
            self._missed.append((action, what))
            return
        try:
            action()
        except Exception as error:
            self._on_error(error)
        except BaseException as error:
            if not getattr(error, "is_simulated", False):
                raise  # the error belongs to the program that runs the simulation
            self._on_error(error)

    @property
    def is_asleep(self) -> bool:
        return self._is_asleep

    def sleep(self) -> None:
        self._is_asleep = True

    def wake(self) -> None:
        self._is_asleep = False
        missed, self._missed = self._missed, []
        for action, what in missed:
            self.after(0.0, action, what)

    def end(self) -> None:
        self.is_over = True
        self._missed.clear()
