"""The RocksDB engine: keys and log in one database.

store                the Store of this engine
records              the versions of all keys, as rows; encoding.py defines the rows
overlay              the writes of the running batch; ranges of deleted rows that scans can skip
log                  the durable Raft log; wal_check.py detects damage that RocksDB ignores
write_chain          detects batches that are missing from the middle of the write-ahead log
snapshots            creates and exports snapshots
loading              loads a received snapshot, and switches to its data
binding              the interface to a Python binding of RocksDB
opening              selects rocksdict_binding.py or rocksdb_module_binding.py
"""
