"""Reads ranges of keys, within the budget of a request and in slices (see meter.py).

ranges        selects, filters and sorts the keys of a range
metered       reads the records at one revision, and charges each access to the meter
local         the metered records of a read-only request
replicated    the metered records of the requests in the log
range_counts  caches the number of keys in ranges
preview       charges the reads of a transaction before its writes are carried out
"""
