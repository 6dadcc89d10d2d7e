"""Processes that use the real recipes of the asyncio client, with simulated time.

programs      all processes of a run, and the check that they proceed
user          one process, with a task for each recipe
workload      what a task does in one round
faults        cancels tasks, and crashes or cuts off a process
ledger        checks what the recipes return to the processes
tag_ledger    checks the order of groups, and the duplicates, at the end
properties    the round and the checks of messages with an expiry, a group limit or a replacement
final_checks  checks what the processes have left in the store
backend       an event loop for the tasks, and the backend of the recipes over a client of clients/
"""
