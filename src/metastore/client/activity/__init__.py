"""Lists and controls jobs, queues and locks, for the client, the CLI and the dashboard.

    reading          reads jobs, queues and their findings through a client
    job_control      `client.job(name)`: inspects, runs, pauses, resumes and removes a job
    queue_lookup     finds a message by its ID, and lists the messages of a state
    queue_control    pauses a queue, and retries or deletes its waiting messages
    dead_letters     requeues or discards dead letters by ID
    message_changes  builds every transaction of the client that changes a stored message
    locks            lists locks, elections and leases

The code that nodes also use is in metastore/activity/.
"""
