"""Authenticates callers by token, password or certificate.

    tokens          the tokens that Authenticate issues, signed with the token signing key
    jwt_tokens      tokens signed with the operator's keys
    passwords       hashes and checks passwords with bcrypt, off the event loop
    known_users     caches users and the tokens issued by `metastore token create`
    login_tokens    finds the user of a token that Authenticate has issued
    authenticator   identifies callers; used by etcd/node_client.py and the Auth service
    guard           rejects unauthenticated clients, and closes the streams of revoked tokens

Authorization is left to the state machine.
"""
