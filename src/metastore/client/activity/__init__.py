"""Shows what programs run and hold, and lets a person act on it. The commands and the dashboard use
this package, too. What a node reads as well is in metastore/activity/.

reading        reads the jobs, the queues and their findings through a client
job_control    `client.job(name)`: shows, starts, pauses, resumes and removes a job
dead_letters  requeues or discards dead letters by their ids
locks          lists the locks, the elections and the leases
"""
