"""The gateway's HTTP/1.1 server: the JSON gateway, version, health and metrics.

app            routes a request to a page or a method; paths.py lists the methods
browsers       decides which web origins may send requests
http_server    creates the server, identifies the caller, and builds simple responses
incoming       reads the timeout and the messages of a request
outgoing       sends a message, an error or a stream of lines, over HTTP or a WebSocket
json_messages  parses JSON, and converts it to and from messages
health         the version, health and metrics endpoints
"""
