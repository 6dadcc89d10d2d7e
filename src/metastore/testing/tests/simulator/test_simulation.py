"""Simulated time, the order of events, and separate random numbers for each component."""

from metastore.testing.simulator.simulation import SimulatedProcess, Simulation


def test_simulated_events_run_in_the_order_of_their_times_and_then_of_their_scheduling() -> None:
    simulation, seen = Simulation(1), list[str]()
    simulation.after(2.0, lambda: seen.append("late"), "late")
    simulation.after(1.0, lambda: seen.append("first"), "first")
    simulation.after(1.0, lambda: seen.append("second"), "second")
    while simulation.step():
        continue
    assert (seen, simulation.now, simulation.steps) == (["first", "second", "late"], 2.0, 3)


def test_a_cancelled_event_does_not_run_and_is_not_counted_as_a_step() -> None:
    simulation, seen = Simulation(1), list[str]()
    simulation.after(1.0, lambda: seen.append("x"), "x").cancel()
    assert not simulation.step()
    assert (seen, simulation.steps) == ([], 0)


def test_simulated_time_advances_to_the_limit_without_events() -> None:
    simulation = Simulation(1)
    simulation.run_for(5.0)
    assert simulation.now == 5.0
    simulation.after(10.0, lambda: None, "later")
    assert not simulation.run_until(lambda: False, 3.0)
    assert simulation.now == 8.0


def test_random_numbers_of_one_component_do_not_change_those_of_another_component() -> None:
    one, other = Simulation(7), Simulation(7)
    one.chance("disk").random()
    assert one.chance("network").random() == other.chance("network").random()
    assert Simulation(8).chance("network").random() != other.chance("network").random()


def test_a_paused_process_runs_its_missed_events_when_resumed() -> None:
    simulation, seen = Simulation(1), list[int]()
    process = SimulatedProcess(simulation, "node 1", lambda error: None)
    process.after(1.0, lambda: seen.append(1), "one")
    process.after(2.0, lambda: seen.append(2), "two")
    process.sleep()
    simulation.run_for(5.0)
    assert seen == []
    process.wake()
    simulation.run_for(0.1)
    assert seen == [1, 2]


def test_scheduled_events_of_an_ended_process_do_not_run() -> None:
    simulation, seen = Simulation(1), list[int]()
    process = SimulatedProcess(simulation, "node 1", lambda error: None)
    process.after(1.0, lambda: seen.append(1), "one")
    process.end()
    simulation.run_for(5.0)
    assert seen == []


def test_an_error_in_a_simulated_process_is_reported_to_its_machine() -> None:
    simulation, reported = Simulation(1), list[BaseException]()
    process = SimulatedProcess(simulation, "node 1", reported.append)

    def fail() -> None:
        raise ValueError("broken")

    process.after(1.0, fail, "fails")
    simulation.run_for(5.0)
    assert [str(error) for error in reported] == ["broken"]
