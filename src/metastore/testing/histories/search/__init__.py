"""Searches for one order of all operations that explains what all clients saw.

linearizability  the check; uses all other modules
partitioning     splits a history into parts that can be checked separately
problem          prepares one part; reads_from.py finds the write that a read saw
contradictions   finds many violations without a search
order_search     the search itself; pruning.py skips states without a solution
model            the sequential store: how an operation changes a state
"""
