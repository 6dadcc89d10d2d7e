"""The clock for leases, timeouts and ticks, used by nodes and clients.

On Linux and macOS, `time.monotonic` stops while the machine is suspended. A process that used it
could still rely on a lease that had already expired for all other processes.

An application's tests may also freeze `time.monotonic` and `time.time` with freezegun, while the
nodes keep running. Freezegun does not affect the functions of this module.
"""

import time
from collections.abc import Callable
from functools import partial

from metastore.base.system import BOOTTIME_CLOCK

now: Callable[[], float] = partial(time.clock_gettime, BOOTTIME_CLOCK)
"""Returns the seconds since an arbitrary moment.

The value never decreases, and it also grows while the machine is suspended."""

real_time: Callable[[], float] = partial(time.clock_gettime, time.CLOCK_REALTIME)
"""Returns the Unix time in seconds, as a node on this machine sees it."""
