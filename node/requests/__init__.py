"""Handles the requests of clients.

request_handler    decides whether a request is a read, a write or about members
write_requests     proposes the writes; early_renewals.py replies to keep-alives during a delete
pending_proposals  which clients wait for which log entry
read_requests      serves the reads; pending_reads.py stores those that wait for a read index
store_reader       reads from the store, with limits for the size and the time
hash_requests      handles HASH, which is computed on another thread
replies            collects the replies to clients during a turn of the loop
backups            sends a backup of the running node to a client, piece by piece
"""
