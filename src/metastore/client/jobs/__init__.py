"""Jobs that run in one of many processes: `every` and `once`. runs/ calls their functions.

periodic  `every`: the leader of a job runs its ticks, and repeats those that were interrupted
once      `once`: one process runs a function, and the others wait
record    the election of a job's processes, and the writes of its record
job_call  the call of a run, which reports itself while it outlives its time limit or its lease
schedule  intervals and cron expressions
tick      the argument of a job's function

See docs/internals/client.md#jobs for the design.
"""
