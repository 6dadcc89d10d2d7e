"""Lets an application surround each send and each attempt, for tracing, logs and metrics.

events    what a hook receives
registry  the hooks of the process, and how they are started and resumed
sending   runs them around a send; runs/attempts.py runs them around a call

Hooks belong to the process and not to a client, because `ops.enqueue` and the outbox have none.
"""
