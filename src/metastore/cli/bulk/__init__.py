"""The commands that store or print many keys as JSON lines.

dump    `metastore dump` prints all keys of one revision
load    `metastore load` stores the keys of a file
loader  stores many keys quickly, in batches; used by load.py
"""
