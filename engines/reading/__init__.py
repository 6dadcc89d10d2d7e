"""Reads ranges of keys, within the budget of a request and in slices (see meter.py).

ranges        selects, filters and sorts the keys of a range
metered       reads the records at one revision, and charges each access to the meter
range_counts  caches the number of keys in ranges
preview       charges the reads of a transaction before its writes are carried out
"""
