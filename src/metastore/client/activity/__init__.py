"""Lists and controls jobs, queues and locks, for the client, the CLI and the dashboard.

    reading       reads jobs, queues and their findings through a client
    job_control   `client.job(name)`: inspects, runs, pauses, resumes and removes a job
    dead_letters  requeues or discards dead letters by ID
    locks         lists locks, elections and leases

The code that nodes also use is in metastore/activity/.
"""
