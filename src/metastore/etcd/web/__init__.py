"""The HTTP/1.1 server of the gateway: the JSON gateway, version, health and metrics.

app            serves a request with a page, or as a call; paths.py lists the methods
browsers       decides which web pages may send requests
http_server    creates the server, reads the caller, and makes simple responses
incoming       reads the time limit and the messages of a request
outgoing       sends a message, an error, or a stream of lines, also over a WebSocket
json_messages  parses JSON, and converts it to messages and back
health         the pages for version, health and metrics
"""
