"""Commands that show what an application's processes are running and holding.

jobs           `metastore jobs`: lists jobs and their results, and controls a job
queues         `metastore queues`: its options, and the queue that they apply to
queue_actions  shows or pauses one queue, and finds, retries or deletes its messages
queue_tables   prints queues and messages as tables
locks          `metastore locks`: lists lock holders and waiters
listing        shared code: looks up a name, and prints times, rows and findings
"""
