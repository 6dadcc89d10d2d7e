"""The calls of the client about keys and about the cluster.

caller      the base class of Client: sends a request and waits for its result
key_calls   put, get, range, delete and transactions
paging      reads many keys in pages, all at the same revision
namespace   adds a prefix to all keys, and removes it from the results
admin       the calls of `client.admin`, for both clients
"""
