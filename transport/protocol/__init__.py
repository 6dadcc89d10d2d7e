"""The protocol of clients: operations, results and frames. Engines, nodes and clients share it.

operations, results           the operations on keys, leases and sessions, and their results
failures                      the reasons for which an operation is refused, and their messages
auth_ops, member_ops          the operations on users and roles, and on members
queue_keys                    the keys that the operations on queues read and write
group_keys                    the further keys of messages with a group or a unique name
properties                    the key with the headers, the expiry and the group limit of a message
expiry_summary                the summary of an expiry index
administration                which operations leave a log line, and what it shows
schema                        encodes and decodes requests and results, and refuses malformed ones
versions                      the cluster version that each operation needs
rules                         the constants that determine the replicated state
envelope                      the frames that carry requests, results, watches and backups
raft_status, detailed_status  the records that the status socket sends
quota_source                  the limits that can determine a node's quota, as named in its status
"""
