"""Handles the requests of clients.

request_handler    decides whether a request is a read, a write or a membership request; quarantine
write_admission    decides whether a write is accepted, delayed or refused
write_requests     proposes the writes; early_renewals.py replies to keep-alives during a delete
read_requests      serves the reads, within a time limit per turn
pending_reads      queues the reads that wait at the read barrier or need several turns
hash_requests      serves Hash requests on another thread
read_quorum        computes the fingerprints for a client that collects the quorum of a read
backups            sends a backup of the running node to a client, piece by piece
"""
