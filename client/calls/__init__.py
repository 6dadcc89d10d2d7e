"""The calls about keys, members and tokens. The class Client inherits from these classes.

caller        the base class: sends a request and waits for its result
key_calls     put, get, range, delete, transactions and compaction
paging        reads many keys in pages, all at the same revision
member_calls  lists and changes the members, and moves the leadership
token_calls   adds, lists and revokes tokens
"""
