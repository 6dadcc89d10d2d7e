"""Identifies callers by tokens, passwords and certificates.

    tokens          the tokens that Authenticate issues, signed with the secret of the cluster
    jwt_tokens      tokens that are signed with the operator's keys
    passwords       hashes and checks passwords with bcrypt, outside the event loop
    known_users     caches users, and the tokens of `metastore token create`
    authenticator   identifies callers; used by etcd/node_client.py and the Auth service
    guard           refuses strangers before a call begins, and ends the streams of revoked tokens

The state machine decides what a user is allowed to do.
"""
