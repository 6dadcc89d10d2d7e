"""Users, roles, tokens and permission checks, for the native protocol and for the etcd API.

    tables      the users, the roles, the tokens and the state of etcd's auth (on or off, revision)
    authorizer  checks whether a user may carry out a request
    operations  carries out the operations on users, roles and tokens

All of this is part of the state machine: only log entries change it, so it is the same on every
replica. This package does not authenticate users. The node or the gateway does that, and then
identifies the user in a request header (transport/protocol/auth_ops.py).
"""
