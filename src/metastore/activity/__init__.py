"""What programs run on a cluster, as it is stored. Clients write it, and nodes can read it, too.

jobs    the keys and the record of a job
queues  the keys of a queue, and the history of a message
"""
