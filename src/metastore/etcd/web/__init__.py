"""The HTTP/1.1 server of the gateway: the JSON gateway, version, health and metrics.

app            finds the method or the page for a path; paths.py lists the methods
browsers       decides which web pages may send requests
calls          serves one request as a call of a service
call_headers   reads the caller and the time limit from the HTTP headers
incoming       reads the messages of a request from its body
outgoing       sends the response: a single message, or a stream of lines
web_socket     the same stream over a WebSocket
json_messages  converts messages to JSON and back; json_text.py parses JSON
answers        HTTP responses and the format of errors
health         the pages for version, health and metrics
limits         all limits of this server
"""
