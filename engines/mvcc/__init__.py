"""The key-value semantics of etcd, written once for all engines.

key_space     the effect and the result of each operation on keys
transactions  transactions and atomic operations
"""
