"""The protocol of clients: operations, results and frames. Engines, nodes and clients share it.

schema                        the operations of a request, and their results
auth_ops, member_ops          the operations on users and roles, and on members
validation, auth_validation   check the fields of operations; fields.py checks single types
versions                      the cluster version that each operation needs
read_only_requests            decides which requests need no log entry
envelope                      the frames that carry requests and results
watch_frames, backup_frames   the frames of watches and backups
etcd_options                  defaults and formats of the options of etcd
raft_status                   the record that the status socket sends
framing                       the common beginning of all frames
"""
