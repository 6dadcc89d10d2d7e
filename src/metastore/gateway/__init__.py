"""The gateway process, which serves the etcd API (etcd/) and the page (dashboard/) for one node.

    process   signals, exit codes, and the reports to the node that started the gateway
    settings  the options of `metastore gateway`
    server    creates and connects all parts

The gateway uses the client library and stores no lasting data, so it can be killed at any time.
"""
