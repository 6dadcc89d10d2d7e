"""Reads ranges of keys, with limits for the size of a reply and for the time in the loop.

ranges           selects, filters, sorts and counts the keys of a range
response_budget  limits how much one request reads
write_costs      limits how much a request in the log reads, in the same way on every replica
range_counts     caches the number of keys in ranges
"""
