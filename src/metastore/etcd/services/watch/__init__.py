"""etcd's Watch service, in which one stream carries many watches.

messages  converts node events to etcd messages
watcher   the position and pending responses of one watch
progress  answers a stream's progress requests
stream    orders the responses of a stream's watchers, and suspends them for a slow reader
service   receives a stream's requests, and checks permissions
"""
