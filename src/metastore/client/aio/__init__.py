"""The asyncio client. Applications import its names from `metastore.aio`.

client, watch  the classes Client and Watch; each recipe is next to its threaded version
bridge         passes calls from the event loop to the thread, and results back
driver_thread  the thread that drives the sockets
"""
