"""The etcd v3 API on top of the client library. gateway/ joins these parts in one process.

listener         the single port: TLS, and the first bytes, which select the server
grpc/, web/      the gRPC server, which uses http2/, and the server for JSON and health
limits           the sizes, numbers and times that both servers accept
calls            the caller and the errors of a call
method_table     the methods of the services, for both servers
services/        one module for each service of etcd: translates messages to operations
access/          identifies callers by tokens, passwords and certificates
node_client      the connection to the node for all services, with own_node and followed_watch
shared_requests  sends small operations of many calls in one request
failures         the errors of etcd, and the translation from those of the client library
audit            logs refusals, and the administration that the gateway does for a caller
metrics          the counters of the gateway for Prometheus
protocol/        the messages of etcd v3

`metastore dashboard` runs without protobuf. It uses listener, calls, node_client, web/http_server
and web/browsers, so these must not import protocol/.
"""
