"""Jobs that run in one process of a cluster: `every` and `once` of both clients.

periodic    `every`: the leader of a job runs its ticks, and hands the job over
once        `once`: one process runs a function, and the others wait
runner      the part that both share: writes the record of a job, and runs its function
schedule    intervals, cron expressions, and the clock of a job
function    the function of the program: its name, its argument Tick, and one call of it
servers     starts jobs in the workers of a server that has loaded the program before the fork

docs/decisions/0026-jobs.md has the reasons. The jobs of a queue are in recipes/work_queue.py.
"""
