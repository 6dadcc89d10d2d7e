"""etcd's Watch service, in which one stream carries many watches.

messages  converts node events to etcd messages
watcher   the position and pending responses of one watch
progress  answers a stream's progress requests
service   receives a stream's requests, checks permissions, and serves its watches
"""
