"""Decodes the Huffman code of HPACK (RFC 7541, appendix B).

The code is canonical: codes of one length are consecutive numbers in the order of their symbols, so
the lengths alone make the whole table.
"""

from collections.abc import Iterator

_SYMBOLS_BY_LENGTH = {
    5: b"012aceiost",
    6: b" %-./3456789=A_bdfghlmnpru",
    7: b":BCDEFGHIJKLMNOPQRSTUVWYjkqvwxyz",
    8: b"&*,;XZ",
    10: b'!"()?',
    11: b"'+|",
    12: b"#>",
    13: b"\x00$@[]~",
    14: b"^}",
    15: b"<`{",
    19: b"\\\xc3\xd0",
    20: b"\x80\x82\x83\xa2\xb8\xc2\xe0\xe2",
    21: b"\x99\xa1\xa7\xac\xb0\xb1\xb3\xd1\xd8\xd9\xe3\xe5\xe6",
    22: bytes.fromhex("8184858688929a9ca0a3a4a9aaadb2b5b9babbbdbec4c6e4e8e9"),
    23: bytes.fromhex("0187898a8b8c8d8f93959697989b9d9ea5a6a8aeafb4b6b7bcbfc5e7ef"),
    24: bytes.fromhex("098e9091949fabced7e1eced"),
    25: b"\xc7\xcf\xea\xeb",
    26: bytes.fromhex("c0c1c8c9cacdd2d5dadbeef0f2f3ff"),
    27: bytes.fromhex("cbccd3d4d6dddedff1f4f5f6f7f8fafbfcfdfe"),
    28: bytes.fromhex("020304050607080b0c0e0f1011121314151718191a1b1c1d1e1f7fdcf9"),
    30: b"\n\r\x16",  # and, last, the end of a string, which is never written
}
_PADDING_BITS_MAX = 7


class HuffmanInvalid(ValueError):
    """The bytes are not a valid Huffman-coded string."""


def _codes() -> Iterator[tuple[int, int, int]]:
    """Yields each symbol with its code and the length of the code in bits."""
    code = length = 0
    for longer, symbols in _SYMBOLS_BY_LENGTH.items():
        code <<= longer - length
        length = longer
        for symbol in symbols:
            yield symbol, code, length
            code += 1


def _tree() -> list[list[int]]:
    """Returns the code as a tree. Each inner node has two children: the index of another inner
    node, or ~symbol for a leaf. Node 0 is the root. A child 0 means that no such code exists."""
    tree = [[0, 0]]
    for symbol, code, length in _codes():
        node = 0
        for shift in reversed(range(1, length)):
            bit = code >> shift & 1
            if not tree[node][bit]:
                tree[node][bit] = len(tree)
                tree.append([0, 0])
            node = tree[node][bit]
        tree[node][code & 1] = ~symbol
    return tree


_TREE = _tree()
_ROOT = 0


def _padding_nodes() -> frozenset[int]:
    """Returns the nodes where a string can end: the root, and the padding of up to seven ones."""
    node, nodes = _ROOT, [_ROOT]
    for _ in range(_PADDING_BITS_MAX):
        node = _TREE[node][1]
        nodes.append(node)
    return frozenset(nodes)


_ENDS = _padding_nodes()
# Maps (node << 8 | byte) to the node after the byte and the symbols on the way. Filled on demand,
# so that decoding needs one lookup per byte. Has at most 65,536 entries.
_steps: dict[int, tuple[int, bytes]] = {}


def decode(data: bytes) -> bytes:
    """Returns the decoded string. Raises HuffmanInvalid."""
    node = _ROOT
    symbols = []
    for byte in data:
        step = _steps.get(node << 8 | byte) or _step(node, byte)
        node = step[0]
        symbols.append(step[1])
    if node not in _ENDS:
        raise HuffmanInvalid("string ends in the middle of a Huffman code")
    return b"".join(symbols)


def _step(start: int, byte: int) -> tuple[int, bytes]:
    node, symbols = start, bytearray()
    for shift in reversed(range(8)):
        node = _TREE[node][byte >> shift & 1]
        if node < 0:
            symbols.append(~node)
            node = _ROOT
        elif node == _ROOT:
            raise HuffmanInvalid("invalid Huffman code")
    found = _steps[start << 8 | byte] = (node, bytes(symbols))
    return found
