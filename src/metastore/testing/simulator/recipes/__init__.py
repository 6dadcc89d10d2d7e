"""Processes that use the real recipes of the asyncio client, with simulated time.

programs    all these processes of a run, and the checks that they proceed
user        one process, with a task for each recipe
ledger      checks what the recipes return to the processes
steps       the steps of the recipes, over a client of clients/
event_loop  runs the tasks with events
"""
