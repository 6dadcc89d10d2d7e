"""The parts that transactions, queues and rate limits share for writing keys.

writable_keys  the interface of the key space, for the modules that it imports
validation     the checks of an operation, and its error results
expiry_index   finds the counters and the names that have expired
"""
