"""The RocksDB engine: keys and log in one database.

store                the Store of this engine
records              the versions of all keys, as rows; encoding.py defines the rows
changes              the list of changes by revision, with many changes in one row
overlay              the writes of the running batch; ranges of deleted rows that scans can skip
log                  the durable Raft log; wal_check.py detects damage that RocksDB ignores
snapshots            creates and exports snapshots
loading              loads a received snapshot; generations.py switches to its data
open_iterators       ends all iterations before the database is closed
binding              the interface to a Python binding of RocksDB
opening              selects rocksdict_binding.py or rocksdb_module_binding.py
"""
