"""Users, roles, tokens and the check of permissions, for our protocol and for the etcd API.

    tables      the users, the roles, the tokens and the state of etcd's auth (on or off, revision)
    authorizer  checks whether a user may carry out a request
    operations  carries out the operations on users, roles and tokens

All this is part of the state machine: only log entries change it, so it is the same on every
replica. This package does not authenticate users. The node or the gateway has done that before it
named the user in a header of the request (transport/protocol/auth_ops.py).
"""
