"""Shapes the requests of all calls and recipes, before connections/ sends them.

namespace   adds a prefix to all keys
paging      reads many keys in pages
enqueueing  checks the options of a message, and chooses its operation
admission   marks the writes that a full store still admits
"""
