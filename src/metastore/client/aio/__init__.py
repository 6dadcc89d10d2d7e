"""The client for asyncio. Programs import its names from `metastore.aio`.

client                     the class Client; more of its methods are in key_calls.py
leader                     runs a coroutine while this process leads; the others are in recipes/
jobs                       `every` and `once` in an event loop
watch                      watches
bridge                     passes calls from the event loop to the thread, and results back
driver_thread              the thread that drives the sockets
turns                      limits the writes that are in flight at the same time
"""
