"""Runs whole clusters in one thread: the real node, engines and client on simulated machines.

    run                     one run: faults and load, then recovery, then checks
    options                 the options of a run, drawn from its seed
    simulation              simulated time: a queue of events
    cluster                 the machines of a cluster, and the networks between them
    machine/, networks/     simulated disks, processes and networks
    clients/, faults/       the load and the faults of a run
    recipes/                the part of the load that uses recipes
    checkers, final_checks  the checks after every step, and at the end; both raise Violation
    violation               that error
    seeds, shrinking        run many seeds, and make a failing run smaller; tracing.py prints a run

The same seed always gives the same run. The simulator never waits, opens no sockets and reads no
real clock. `metastore.testing` offers it to users. scripts/simulate runs thousands of seeds.
"""
