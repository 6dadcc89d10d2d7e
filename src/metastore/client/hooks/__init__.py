"""Lets an application surround each send and each attempt, for tracing, logs and metrics.

events    what a hook receives
registry  the hooks of the process, and how they are started and resumed
The hooks of an attempt are run by runs/attempts.py.

Hooks belong to the process and not to a client, because `ops.enqueue` and the outbox have none.
"""
