"""Jobs that run in one of many processes: `every`, `once`, and the thread that schedules them.

periodic    `every`: the leader of a job runs its ticks, and repeats those that were interrupted
once        `once`: one process runs a function, and the others wait
record      the election of a job's processes, and the writes of its record
dispatcher  the part that `every` shares with consumers: starts calls and limits their time
runner      the one thread in which all dispatchers of a client run
handles     starts and stops dispatchers, also at interpreter exit
calls       the state of one call of a function
execution   runs a call in a thread or in an event loop; threads has the pool
tracebacks  the stack of a running function, and the texts of its failure
function    the name of a function; tick has its argument
schedule    intervals and cron expressions
servers     keeps jobs out of a server's master and a pool's workers: `defer_jobs` and `start_jobs`
frameworks  detects such processes, reloaders and Django; django_connections serves the latter

See docs/decisions/0026-jobs.md for the design.
"""
