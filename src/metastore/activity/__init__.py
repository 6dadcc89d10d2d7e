"""The stored jobs, queues and locks of programs. Clients write them, and nodes can read them, too.

jobs           the keys and the record of a job
queues         the keys of a queue, and the history of a message
participant keys        the keys with which processes line up for a lock or a job
reader         the one call through which the following modules read the store
locks          the keys of locks, semaphores, elections and barriers, and who holds them
search         finds the namespaces that have jobs, queues or locks
job_listing    reads the jobs of a namespace
queue_listing  reads the queues of a namespace
findings       the rules that decide which jobs, queues and locks need a person
survey         reads all jobs, queues and locks at a limited cost, and judges them
"""
