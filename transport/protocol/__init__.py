"""The protocol of clients: operations, results and frames. Engines, nodes and clients share it.

schema                        the operations of a request, and their results
auth_ops, member_ops          the operations on users and roles, and on members
validation                    checks the fields of operations, and finds requests that only read
versions                      the cluster version that each operation needs
envelope                      the frames that carry requests, results, watches and backups
raft_status                   the record that the status socket sends
"""
