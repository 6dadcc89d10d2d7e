"""Converts the names and namespaces of jobs and queues between their stored bytes and text.

A byte that is not UTF-8 becomes a surrogate escape, as in Python's file names, so that the text
still identifies its job or queue.
"""


def decode_name(name: bytes) -> str:
    return name.decode(errors="surrogateescape")


def encode_name(name: str) -> bytes:
    return name.encode(errors="surrogateescape")


def shown_name(name: str) -> str:
    r"""Returns text that any output accepts, with escapes such as \xff for the invalid bytes."""
    return encode_name(name).decode(errors="backslashreplace")
