"""etcd's Watch service: one stream carries many watches.

watch_messages  converts events of the node to messages of etcd
subscription    one watch of a client: its position, and its next responses
watch_progress  responds to requests for the progress of a stream
watch_stream    serves all watches of one stream
watch           the service: receives the requests of a stream, and checks permissions
"""
