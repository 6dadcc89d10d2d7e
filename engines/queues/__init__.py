"""The operations on the messages of queues. transport/protocol/queue_keys.py describes the keys.

    claiming    Claim, and the count of the messages that claims would find
    search      finds the free index keys, and the index key of a given message
    settling    Settle
    cancelling  Cancel and ExtendedCancel
    arrivals    TaggedEnqueue, ExtendedEnqueue and Requeue; mvcc/transactions.py stores the body
    ending      ends a message, and deletes all its keys
    groups      gives the slots of a group to its messages
    names       decides whether a message is a duplicate, and finds the messages with a name
    keys        reads and writes the keys of one queue

The current time is the one that the leader wrote into the log entry. Workers of every release send
Claim, Settle and Cancel, so these operations also carry out groups, names and expiry.

Any client can overwrite a queue's keys, so no operation fails because of their contents. Each
metered read is charged to the request's budget, and so affects results. Until the store has tags or
properties (keys.py), it must read and write exactly what the releases without them do.
"""
