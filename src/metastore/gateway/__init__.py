"""The gateway process, which serves the etcd API (etcd/) and the dashboard for one node.

    process   signals, exit codes, and heartbeats to the node that started the gateway
    settings  the options of `metastore gateway`
    server    creates and connects all parts

The gateway uses the client library and has no persistent state, so it can be killed at any time.
"""
