"""The memory engine: all keys are in memory, and a log and snapshots in files make them durable.

store           the Store of this engine
records         all versions of all keys
wal             the durable Raft log, in segments
segments        the byte format of a segment
recovery        opens the log at startup and repairs a torn tail
"""
