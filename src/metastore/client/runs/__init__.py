"""Runs the application's functions for jobs and consumers, and ends them at a shutdown.

calls       the state of one call of a function
execution   runs a call in a thread or in an event loop; threads has the pool
attempts    runs the application's hooks around a call
dispatcher  the base of `every` and `consume`: starts calls and limits their time
hang_report keeps a key for the calls that outlive their time limit or their lease
runner      the one thread in which all dispatchers of a client run
handles     the objects that start and stop a dispatcher
owner       the one set of all jobs and consumers of a process
shutdown    what a stop does: the steps of `close` and of interpreter exit
signals     catches SIGTERM and Ctrl-C on request, for `run_until_stopped`
idleness    tells the test clock when a dispatcher has nothing to do
function    the name and the signature of a function
tracebacks  the stack of a running function, and the texts of its failure
servers     keeps jobs out of a server's master and a pool's workers: `defer_jobs` and `start_jobs`
frameworks  detects such processes, reloaders and Django; django_connections serves the latter
"""
