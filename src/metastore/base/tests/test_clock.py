"""Leases need a clock that continues while the machine is suspended."""

import time

import pytest

from metastore.base import clock
from metastore.client.core.system_environment import SocketEnvironment as ClientMachine
from metastore.node.runtime.system_environment import SystemEnvironment as NodeMachine


@pytest.mark.linux
def test_the_clock_includes_the_time_during_which_the_machine_is_suspended() -> None:
    assert clock.now.args == (time.CLOCK_BOOTTIME,)


def test_clients_and_nodes_use_the_clock_that_includes_suspended_time() -> None:
    assert ClientMachine().now is clock.now
    assert NodeMachine().boottime_clock is clock.now
