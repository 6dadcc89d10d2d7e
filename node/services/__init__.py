"""The services that use the applied state: watches, leases, and the tasks of a leader.

watch_service      serves the watches of this node's clients
queue_waits        keeps the lines of idle workers, and decides when to look at their queues
queue_line         decides which idle worker a queue's message wakes
staleness          detects that this node no longer gets the changes of its cluster
protected_leases   delays the expiry of leases whose process is alive and working
lease_clock        measures the remaining time of each lease
capacity           derives the quota from the memory and the size of the volume
quota              decides which writes a full store admits
retention          decides when the history is compacted
leader_tasks       proposes lease expiry, the quota alarm and compaction
"""
