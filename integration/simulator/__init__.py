"""Runs whole clusters in one thread: the real node, engines and client on simulated machines.

    run         one run: faults and load, then recovery, then checks; and its trace
    options     the options of a run, drawn from its seed
    simulation  simulated time: a queue of events, and the processes that own them
    cluster     the machines of a cluster
    machine/    the disk and the environment of one node
    network     messages of nodes and clients; snapshot_network.py carries snapshots
    clients/    the load of a run
    recipes/    the part of the load that uses recipes
    nemesis     the faults; one of them is in mistaken_node.py
    recovery    checks that the cluster works again after the faults
    deployment  copied disks and wrong lists, on machines of their own
    disasters   restores and recoveries of these machines
    folder      a folder whose processes are starved while they hold locks
    lifecycle/  a second kind of run, in which members, addresses and disks change
    gray/       a third kind of run, in which disks and links are slow or half broken
    checkers    the checks after every step; quorums.py has those of counted majorities
    seeds       runs many seeds, and makes a failing run smaller
    simulated   SimulatedCluster: a simulated cluster that a test drives with a blocking client

Each line of this diagram uses only the lines below it, and ">" means the same within a line:

    seeds > run, lifecycle/, gray/
    recipes/ > clients/
    recovery, nemesis > mistaken_node
    cluster > checkers
    machine/
    options, snapshot_network > network
    simulation

The same seed always gives the same run. The simulator never waits, opens no sockets and reads no
real clock. scripts/simulate runs thousands of seeds.
"""
