"""Processes that use the real recipes of the asyncio client, with simulated time.

user     the processes, with a task for each recipe, and the checks that they proceed
ledger   checks what the recipes return to the processes
backend  an event loop for the tasks, and the backend of the recipes over a client of clients/
"""
