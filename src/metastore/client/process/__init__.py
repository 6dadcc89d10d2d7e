"""Fits the client into the process of an application: its forks, its logging and its callbacks.

process_bound     objects that belong to one process, and what a fork does to them
log               the loggers, which protect the client from the application's handlers
coroutine_runner  lets the threaded client run the coroutines that both clients share
callbacks         `noop`, the default for optional callbacks
"""
