"""Faults in how a node without other members measures time: while stopped, and while idle."""

from sabotaging.faults import Fault

DOWNTIME = "node/tests/services/test_downtime.py::"
IDLE = "node/tests/services/test_idle.py::"

SOLE_NODE: tuple[Fault, ...] = (
    Fault(
        name="a read does not wait until the stop of a sole node is counted",
        file="node/services/downtime.py",
        before="return self._store.last_applied < self._counted_at",
        after="return False",
        breaks="The first read after a start returns keys whose TTL is over.",
        caught_by=DOWNTIME + "test_the_first_read_finds_no_overdue_key",
    ),
    Fault(
        name="a sole node records no time for its leases",
        file="node/requests/write_requests.py",
        before="self._downtime.on_proposed()",
        after="pass",
        breaks="A key with a TTL outlives a stop of any length.",
        caught_by=DOWNTIME + "test_the_files_of_a_killed_node_have_the_time",
    ),
    Fault(
        name="a renewed lease keeps its old stamp",
        file="engines/leases.py",
        before="renewed.stamp = None",
        after="pass",
        breaks="A restart takes the lock from a holder that has just renewed it.",
        caught_by=DOWNTIME + "test_a_lock_counts_from_its_last_renewal",
    ),
    Fault(
        name="the wall clock ends a renewable lease after a reboot",
        file="engines/leases.py",
        before="return now.wall_ms - stamp.wall_ms if trusts_wall_clock else 0",
        after="return now.wall_ms - stamp.wall_ms",
        breaks="A clock that was set forward gives a lock two holders.",
        caught_by=DOWNTIME + "test_the_wall_clock_ends_a_key_after_a_reboot_but_no_lock",
    ),
    Fault(
        name="the uptimes of two boots are compared",
        file="engines/leases.py",
        before="if stamp.boot_id == now.boot_id:",
        after="if True:",
        breaks="A node that moves to another machine ends all leases at once.",
        caught_by=DOWNTIME + "test_the_wall_clock_ends_a_key_after_a_reboot_but_no_lock",
    ),
    Fault(
        name="an idle sole node sleeps past the end of a lease",
        file="node/runtime/loop.py",
        before="sleep_s = min(self.sleep_s_max, node.leases.next_expiry_s())",
        after="sleep_s = self.sleep_s_max",
        breaks="Leases expire up to two seconds late.",
        caught_by=IDLE + "test_a_lease_of_an_idle_sole_node_expires_on_time",
    ),
)
