"""The etcd v3 API: a gateway that belongs to one node and connects to the sockets of this node.

    process, settings  the gateway as a process, and its options
    gateway            creates all parts of a gateway
    listener/          the single port: TLS, and the first bytes, which select the server
    grpc/, web/        the gRPC server, which uses http2/, and the server for JSON and metrics
    calls              the table of methods for both servers; service_table.py lists the services
    services/          one module for each service of etcd: translates messages to operations
    access/            identifies callers by tokens, passwords and certificates
    node_client        the connection to the node, which all services use; shared_requests.py sends
                       small operations of many calls in one request; also own_node, followed_watch
    failures           translates the errors of the client library into those of etcd
    protocol/          the messages of etcd v3
    snapshot/          etcd's snapshots; importing/ is for `metastore import`, not for the gateway

The gateway uses the client library and stores no lasting data, so it can be killed at any time.
"""
