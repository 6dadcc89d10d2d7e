"""Commands that show what an application's processes are running and holding.

jobs     `metastore jobs`: lists jobs and their results, and controls a job
queues   `metastore queues`: lists queues, and requeues or discards dead letters
locks    `metastore locks`: lists lock holders and waiters
listing  shared code: looks up a name, and prints times, rows and findings
"""
