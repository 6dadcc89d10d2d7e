"""The stored form of jobs, queues and locks. Clients write it, and both clients and nodes read it.

jobs           the keys and the record of a job
queues         the keys of a queue, and the attempt record of a message
content        the headers and the number of attempts that travel with a message
names          converts names between bytes and text
participants   the keys with which processes queue for a lock, an election or a job
reader         the interface through which the following modules read the store
reports        the expiring keys in which a process reports repeated failures or a wrong clock
locks          the keys of locks, semaphores, elections and barriers, and who holds them
search         finds the namespaces that have jobs, queues or locks
job_listing    reads the jobs of a namespace
groups         reads the groups of a queue
workers        the processes of a queue, their claims, and the rule for a claim that hangs
messages       reads the messages of a queue, with their failures and claims
retries        finds the messages that wait for a retry
blocked_groups finds the stuck groups, the largest ones, and the oldest blocked message
backlog        finds how long the oldest ready message of a queue has waited
queue_listing  reads the queues of a namespace
problems       the names of the rules, and the phrases that their texts share
queue_problems the rules for queues
findings       the rules that decide which jobs, queues and locks need attention
survey         reads and checks all jobs, queues and locks at a bounded cost
space          estimates what fills a store
"""
