"""The client for asyncio. Programs import its names from `metastore.aio`.

client, watch  the classes Client and Watch; each recipe is in the module of its threaded twin
bridge         passes calls from the event loop to the thread, and results back
driver_thread  the thread that drives the sockets
"""
