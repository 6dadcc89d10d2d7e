"""The etcd v3 API, built on the client library. gateway/ assembles these parts into a process.

listener         the client port: TLS, and protocol detection to select a server
grpc/, web/      the gRPC server (built on http2/), and the HTTP server for JSON and health checks
limits           the size, count and time limits that both servers enforce
calls            the caller and the errors of a call
method_table     the service methods, shared by both servers
services/        one module per etcd service; each translates messages to operations
access/          authenticates callers by token, password or certificate
node_connection  the connection to the node, with own_node and followed_watch
node_client      adds requests with the permissions of a caller; all services share one client
batcher          batches small operations from many calls into one request
failures         etcd's errors, and the translation from client library errors
audit            logs refused calls and administrative actions
metrics          the gateway's Prometheus metrics
protocol/        the etcd v3 messages

`metastore dashboard` runs without protobuf. It uses listener, calls, node_client, web/http_server
and web/browsers, so these modules must not import protocol/.
"""
