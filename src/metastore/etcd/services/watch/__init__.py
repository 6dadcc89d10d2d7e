"""etcd's Watch service: one stream carries many watches.

messages      converts events of the node to messages of etcd
subscription  the position and the next responses of one watch, and the progress of a stream
service       receives the requests of a stream, checks permissions, and serves its watches
"""
