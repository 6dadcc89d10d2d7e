"""Reads and writes bbolt files, with at most one page per level of a tree in memory.

The layout is that of bbolt's format version 2, which every etcd 3.x uses. The
numbers below are sizes in bytes. All values are little-endian.

    page    id 8 | flags 2 | count 2 | overflow 4 | elements | keys and values
            overflow: the number of further pages that belong to this page
    leaf    flags 4 | position 4 | key bytes 4 | value bytes 4
            position: the distance from the start of the element to its key
    branch  position 4 | key bytes 4 | page id 8
            key: the smallest key in the page with this id
    bucket  root page id 8 | sequence 8
            the value of a leaf element with BUCKET_FLAG; if the root is 0, its page follows in the
            same value
    meta    magic 4 | version 4 | page bytes 4 | flags 4 | root bucket 16 | freelist page id 8 |
            high-water page id 8 | transaction id 8 | checksum 8
"""

import hashlib
import math
import os
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from io import BufferedRandom
from pathlib import Path
from struct import Struct
from typing import BinaryIO, NamedTuple, Self, cast

from metastore.base.atomic_files import Target, atomic_write
from metastore.base.trusted_paths import open_path, open_to_read
from metastore.engines.contract import StorageDamaged
from metastore.offline.contents import Progress

PAGE_BYTES = 4096  # the page size of files that MetaStore writes
PAGE_SIZES = [1 << bits for bits in range(9, 17)]  # the page sizes that MetaStore can read
PAGE_BYTES_MAX = PAGE_SIZES[-1]
MAGIC = 0xED0CDAED
VERSION = 2
BRANCH, LEAF, META, FREELIST = 0x01, 0x02, 0x04, 0x10
BUCKET_FLAG = 0x01
INLINE_BYTES_MAX = PAGE_BYTES // 4  # bbolt's size limit for an inline bucket

PAGE_HEADER = Struct("<QHHI")
LEAF_ELEMENT = Struct("<IIII")
BRANCH_ELEMENT = Struct("<IIQ")
BUCKET = Struct("<QQ")
_META = Struct("<IIIIQQQQQ")
_CHECKSUM = Struct("<Q")
META_BYTES = PAGE_HEADER.size + _META.size + _CHECKSUM.size

_FNV_OFFSET, _FNV_PRIME, _U64 = 0xCBF29CE484222325, 0x100000001B3, (1 << 64) - 1


class Meta(NamedTuple):
    """The content of a meta page. `page_count` is the high-water page id: pages with this or a
    higher id are not in use."""

    page_bytes: int
    root: int
    freelist: int
    page_count: int
    transaction: int


def fnv_1a(data: bytes) -> int:
    """Returns the 64-bit FNV-1a hash of the data."""
    value = _FNV_OFFSET
    for byte in data:
        value = (value ^ byte) * _FNV_PRIME & _U64
    return value


def encode_meta(number: int, meta: Meta) -> bytes:
    """Returns the complete page `number` (0 or 1)."""
    body = _META.pack(
        MAGIC,
        VERSION,
        meta.page_bytes,
        0,
        meta.root,
        0,
        meta.freelist,
        meta.page_count,
        meta.transaction,
    )
    page = PAGE_HEADER.pack(number, META, 0, 0) + body + _CHECKSUM.pack(fnv_1a(body))
    return page.ljust(meta.page_bytes, b"\0")


def decode_meta_or_none(data: bytes) -> Meta | None:
    """Decodes the first META_BYTES of a page. Returns None if they are not a valid meta page, for
    example after an interrupted write."""
    if len(data) < META_BYTES:
        return None
    body = data[PAGE_HEADER.size : PAGE_HEADER.size + _META.size]
    magic, version, page_bytes, _, root, _, freelist, page_count, transaction = _META.unpack(body)
    if (magic, version) != (MAGIC, VERSION):
        return None
    if _CHECKSUM.unpack_from(data, META_BYTES - _CHECKSUM.size)[0] != fnv_1a(body):
        return None
    return Meta(page_bytes, root, freelist, page_count, transaction)


DEPTH_MAX = 32  # maximum depth of a B+ tree; real trees have 2 to 5 levels
# Maximum size of a page with its overflow pages. In etcd's files, they reach 1.5 or 2 MiB.
PAGE_RUN_BYTES_MAX = 256 << 20
BUCKETS_MAX = 256  # a file with more buckets is treated as damaged; etcd creates about 12
_META_PAGES = 2
_INLINE = -1


class _Element(NamedTuple):
    flags: int  # used only in leaf pages
    page: int  # in a branch page, the child's page ID; in a leaf page, _INLINE
    key: bytes
    value: bytes  # used only in leaf pages


class BoltReader:
    """Reads the names of the `buckets`, and the `items` of each bucket once. The reader is a
    context manager. All methods raise StorageDamaged or OSError.

    The file can contain arbitrary bytes, so every number is checked before it is used. No page is
    read twice, so a small file cannot produce unlimited data."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._descriptor = open_path(path, os.O_RDONLY | os.O_CLOEXEC)
        try:
            self._size_bytes = os.fstat(self._descriptor).st_size
            self._meta = self._find_meta()
            self._pages_in_use = bytearray(self._meta.page_count // 8 + 1)
            self._buckets = self._find_buckets()
        except BaseException:
            os.close(self._descriptor)
            raise

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        os.close(self._descriptor)

    @property
    def page_count(self) -> int:
        return self._meta.page_count

    @property
    def pages_read(self) -> int:
        return sum(byte.bit_count() for byte in self._pages_in_use)

    @property
    def buckets(self) -> list[bytes]:
        return [name for name, (flags, _) in self._buckets.items() if flags & BUCKET_FLAG]

    def items(self, name: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yields the keys and values of a bucket in order. Skips nested buckets. Yields nothing if
        the bucket does not exist."""
        flags, value = self._buckets.get(name, (0, b""))
        if not flags & BUCKET_FLAG:
            return
        if len(value) < BUCKET.size:
            raise self.damaged(f"bucket {name!r} has no header", self._meta.root)
        root, _ = BUCKET.unpack_from(value)
        entries = self._walk(root, name) if root else self._inline(value[BUCKET.size :], name)
        for key, (flags, inner) in entries:
            if not flags & BUCKET_FLAG:
                yield key, inner

    def damaged(self, problem: str, page: int) -> StorageDamaged:
        return StorageDamaged(f"{self._path}: page {page}: {problem}")

    def _find_buckets(self) -> dict[bytes, tuple[int, bytes]]:
        buckets: dict[bytes, tuple[int, bytes]] = {}
        for name, (flags, value) in self._walk(self._meta.root, b"the root"):
            if len(buckets) >= BUCKETS_MAX or len(name) + len(value) > PAGE_BYTES_MAX:
                raise self.damaged("too many buckets for an etcd database", self._meta.root)
            buckets[name] = (flags, value)
        return buckets

    def _find_meta(self) -> Meta:
        """Returns the newer of the two meta pages that are valid. Only the first one contains the
        page size that gives the position of the second one. If the first one is damaged, all
        possible sizes are tried."""
        first = self._meta_at(0)
        sizes = [first.page_bytes] if first else PAGE_SIZES
        valid = [first] if first else []
        for page_bytes in sizes:
            second = self._meta_at(page_bytes)
            if second is not None and second.page_bytes == page_bytes:
                valid.append(second)
        if not valid:
            raise StorageDamaged(f"{self._path}: no valid bbolt meta page found")
        meta = max(valid, key=lambda candidate: candidate.transaction)
        if meta.page_bytes not in PAGE_SIZES:
            raise self.damaged(f"invalid page size of {meta.page_bytes} bytes", 0)
        if not _META_PAGES < meta.page_count <= self._size_bytes // meta.page_bytes:
            raise self.damaged(
                f"expected {meta.page_count} pages of {meta.page_bytes} bytes, but the file has "
                f"{self._size_bytes} bytes",
                0,
            )
        return meta

    def _meta_at(self, offset: int) -> Meta | None:
        return decode_meta_or_none(os.pread(self._descriptor, META_BYTES, offset))

    def _walk(self, root: int, name: bytes) -> Iterator[tuple[bytes, tuple[int, bytes]]]:
        """Yields (key, (flags, value)) of a tree, in order."""
        last: bytes | None = None
        stack = [iter(self._page(root, name))]
        while stack:
            element = next(stack[-1], None)
            if element is None:
                stack.pop()
            elif element.page == _INLINE:
                if last is not None and element.key <= last:
                    raise self.damaged(f"keys of bucket {name!r} are not in order", root)
                last = element.key
                yield element.key, (element.flags, element.value)
            elif len(stack) >= DEPTH_MAX:
                raise self.damaged(f"bucket {name!r} is deeper than {DEPTH_MAX} levels", root)
            else:
                stack.append(iter(self._page(element.page, name)))

    def _inline(self, data: bytes, name: bytes) -> Iterator[tuple[bytes, tuple[int, bytes]]]:
        last: bytes | None = None
        for element in self._elements(data, self._meta.root):
            if element.page != _INLINE or (last is not None and element.key <= last):
                raise self.damaged(
                    f"bucket {name!r} is not a leaf page with sorted keys", self._meta.root
                )
            last = element.key
            yield element.key, (element.flags, element.value)

    def _page(self, page: int, name: bytes) -> Iterator[_Element]:
        page_bytes = self._meta.page_bytes
        if not _META_PAGES <= page < self._meta.page_count:
            raise self.damaged(f"referenced by bucket {name!r}, but missing from the file", page)
        header = os.pread(self._descriptor, PAGE_HEADER.size, page * page_bytes)
        if len(header) < PAGE_HEADER.size:
            raise self.damaged("unexpected end of file", page)
        stored_number, _, _, overflow = PAGE_HEADER.unpack(header)
        if stored_number != page:
            raise self.damaged(f"its header has page number {stored_number}", page)
        if page + overflow >= self._meta.page_count:
            raise self.damaged(
                f"its {overflow} overflow pages extend past the end of the file", page
            )
        for number in range(page, page + overflow + 1):
            if self._pages_in_use[number >> 3] & 1 << (number & 7):
                raise self.damaged("it is referenced twice", number)
            self._pages_in_use[number >> 3] |= 1 << (number & 7)
        size_bytes = (overflow + 1) * page_bytes
        if size_bytes > PAGE_RUN_BYTES_MAX:
            raise self.damaged(f"a page of {size_bytes} bytes is too large", page)
        return self._elements(os.pread(self._descriptor, size_bytes, page * page_bytes), page)

    def _elements(self, data: bytes, page: int) -> Iterator[_Element]:
        if len(data) < PAGE_HEADER.size:
            raise self.damaged("missing page header", page)
        _, flags, count, _ = PAGE_HEADER.unpack_from(data)
        if flags not in (LEAF, BRANCH):
            raise self.damaged(f"neither a leaf nor a branch (flags {flags:#x})", page)
        layout = LEAF_ELEMENT if flags == LEAF else BRANCH_ELEMENT
        bytes_left = len(data) - PAGE_HEADER.size - count * layout.size
        if bytes_left < 0:
            raise self.damaged(f"{count} elements do not fit", page)
        for number in range(count):
            offset = PAGE_HEADER.size + number * layout.size
            if flags == LEAF:
                kind, position, key_bytes, value_bytes = layout.unpack_from(data, offset)
                child = _INLINE
            else:
                position, key_bytes, child = layout.unpack_from(data, offset)
                kind = value_bytes = 0
            # Overlapping elements could produce more data than the page contains.
            bytes_left -= key_bytes + value_bytes
            start = offset + position
            end = start + key_bytes + value_bytes
            if bytes_left < 0 or start < PAGE_HEADER.size + count * layout.size or end > len(data):
                raise self.damaged(f"element {number} is outside the page", page)
            middle = start + key_bytes
            yield _Element(kind, child, data[start:middle], data[middle:end])


_FREELIST_PAGE = 2
_FIRST_PAGE = 3  # data starts after the two meta pages and the freelist page
_CONTENT_BYTES_MAX = PAGE_BYTES - PAGE_HEADER.size


class BoltWriter:
    """Writes one file. Call `bucket` once for each bucket, in any order, and then call `finish`.
    The methods raise OSError, or ValueError if the keys of a bucket are not in ascending order."""

    def __init__(self, file: BinaryIO) -> None:
        """`file` must be empty. The caller must close it."""
        self._file = file
        self._file.write(bytes(_FIRST_PAGE * PAGE_BYTES))
        self._next_page = _FIRST_PAGE
        self._buckets: dict[bytes, bytes] = {}

    def bucket(self, name: bytes, items: Iterable[tuple[bytes, bytes]]) -> None:
        """Writes one bucket. `items` must be in ascending order of their keys."""
        leaves = _Leaves(self)
        last = b""
        for key, value in items:
            if key <= last:
                raise ValueError(
                    f"bucket {name!r} is out of order: the key {key!r} comes after {last!r}"
                )
            leaves.add(key, value)
            last = key
        self._buckets[name] = leaves.finish()

    def finish(self) -> int:
        """Completes the file, but does not sync it. Returns its size in bytes."""
        root = _Leaves(self, BUCKET_FLAG)
        for name in sorted(self._buckets):
            root.add(name, self._buckets[name])
        root_page = root.finish_page()
        meta = Meta(PAGE_BYTES, root_page, _FREELIST_PAGE, self._next_page, 0)
        free = PAGE_HEADER.pack(_FREELIST_PAGE, FREELIST, 0, 0).ljust(PAGE_BYTES, b"\0")
        self._file.seek(0)
        # Both meta pages have the same contents. bbolt uses the one with the higher transaction.
        self._file.write(encode_meta(0, meta) + encode_meta(1, meta._replace(transaction=1)) + free)
        self._file.flush()
        return self._next_page * PAGE_BYTES

    def write_page(self, flags: int, count: int, body: bytes) -> int:
        """Writes a page with as many overflow pages as the body needs. Returns its id."""
        size_bytes = PAGE_HEADER.size + len(body)
        pages = math.ceil(size_bytes / PAGE_BYTES)
        page = self._next_page
        self._file.write(PAGE_HEADER.pack(page, flags, count, pages - 1))
        self._file.write(body)
        self._file.write(bytes(pages * PAGE_BYTES - size_bytes))
        self._next_page += pages
        return page


class _Leaves:
    """The leaf pages of one bucket. If there are several, `_parent` is the level above them."""

    def __init__(self, writer: BoltWriter, flags: int = 0) -> None:
        self._writer = writer
        self._flags = flags
        self._items: list[tuple[bytes, bytes]] = []
        self._size_bytes = 0
        self._parent: _Branches | None = None

    def add(self, key: bytes, value: bytes) -> None:
        size_bytes = LEAF_ELEMENT.size + len(key) + len(value)
        if self._items and self._size_bytes + size_bytes > _CONTENT_BYTES_MAX:
            self._write()
        self._items.append((key, value))
        self._size_bytes += size_bytes

    def finish(self) -> bytes:
        """Returns the value that describes the bucket. The value contains the id of the root page,
        or the whole bucket if it is small."""
        if self._parent is None and PAGE_HEADER.size + self._size_bytes <= INLINE_BYTES_MAX:
            page = PAGE_HEADER.pack(0, LEAF, len(self._items), 0) + self._body()
            return BUCKET.pack(0, 0) + page
        return BUCKET.pack(self.finish_page(), 0)

    def finish_page(self) -> int:
        """Writes the remaining pages. Returns the id of the root page."""
        if self._parent is None:
            return self._writer.write_page(LEAF, len(self._items), self._body())
        self._write()
        return self._parent.finish()

    def _write(self) -> None:
        page = self._writer.write_page(LEAF, len(self._items), self._body())
        if self._parent is None:
            self._parent = _Branches(self._writer)
        self._parent.add(self._items[0][0], page)
        self._items.clear()
        self._size_bytes = 0

    def _body(self) -> bytes:
        elements: list[bytes] = []
        data: list[bytes] = []
        offset = LEAF_ELEMENT.size * len(self._items)
        for number, (key, value) in enumerate(self._items):
            position = offset - LEAF_ELEMENT.size * number
            elements.append(LEAF_ELEMENT.pack(self._flags, position, len(key), len(value)))
            data += (key, value)
            offset += len(key) + len(value)
        return b"".join(elements + data)


class _Branches:
    """One level of branch pages, and the levels above it. Every page has at least two children,
    because bbolt would try to repair a branch page with a single child."""

    def __init__(self, writer: BoltWriter) -> None:
        self._writer = writer
        self._children: list[tuple[bytes, int]] = []
        self._size_bytes = 0
        self._parent: _Branches | None = None

    def add(self, key: bytes, page: int) -> None:
        size_bytes = BRANCH_ELEMENT.size + len(key)
        if len(self._children) > 2 and self._size_bytes + size_bytes > _CONTENT_BYTES_MAX:
            # The next page then has two children, even if the new child is the last one.
            last_child = self._children.pop()
            self._write()
            self._children = [last_child]
            self._size_bytes = BRANCH_ELEMENT.size + len(last_child[0])
        self._children.append((key, page))
        self._size_bytes += size_bytes

    def finish(self) -> int:
        """Writes the remaining pages. Returns the id of the root page."""
        if self._parent is None:
            return self._write_page()
        self._write()
        return self._parent.finish()

    def _write(self) -> None:
        first = self._children[0][0]
        page = self._write_page()
        if self._parent is None:
            self._parent = _Branches(self._writer)
        self._parent.add(first, page)

    def _write_page(self) -> int:
        elements, keys = [], []
        offset = BRANCH_ELEMENT.size * len(self._children)
        for number, (key, page) in enumerate(self._children):
            position = offset - BRANCH_ELEMENT.size * number
            elements.append(BRANCH_ELEMENT.pack(position, len(key), page))
            keys.append(key)
            offset += len(key)
        return self._writer.write_page(BRANCH, len(self._children), b"".join(elements + keys))


# An etcd snapshot is a bbolt database, followed by its SHA-256.

HASH_BYTES = 32
# A database's size is a multiple of this, which is how etcdctl detects an appended hash.
_BLOCK_BYTES = 512
_READ_BYTES = 1 << 20


def is_etcd_snapshot(path: Path) -> bool:
    """Returns whether the file begins like a bbolt database, with a valid first or second meta
    page. Does not check the rest of the file. Raises OSError if the file cannot be read."""
    with open_to_read(path) as file:
        start = file.read(PAGE_BYTES_MAX + META_BYTES)
    offsets = (0, *PAGE_SIZES)
    return any(decode_meta_or_none(start[offset : offset + META_BYTES]) for offset in offsets)


def check_hash(path: Path, progress: Progress) -> None:
    """Raises StorageDamaged if the hash is missing or wrong. Raises OSError if the file cannot be
    read."""
    size_bytes = path.stat().st_size
    if size_bytes % _BLOCK_BYTES != HASH_BYTES:
        raise StorageDamaged(
            f"{path}: unexpected size of {size_bytes} bytes: an etcd snapshot is a database "
            f"followed by a {HASH_BYTES}-byte hash; this file was truncated or copied from a data "
            "directory (`metastore restore --skip-hash-check` accepts it)"
        )
    digest, hashed_bytes, total_bytes = hashlib.sha256(), 0, size_bytes - HASH_BYTES
    with open_to_read(path, buffering=0) as file:
        while hashed_bytes < total_bytes:
            piece = file.read(min(_READ_BYTES, total_bytes - hashed_bytes))
            if not piece:
                raise StorageDamaged(f"{path}: the file was truncated while it was being read")
            digest.update(piece)
            hashed_bytes += len(piece)
            progress("hash", hashed_bytes, total_bytes)
        stored_digest = file.read(HASH_BYTES)
    if digest.digest() != stored_digest:
        raise StorageDamaged(f"{path}: SHA-256 mismatch: the file is damaged")


@contextmanager
def new_snapshot_file(path: Target) -> Iterator[BinaryIO]:
    """Opens a file to write the database into. At the end of the block, the hash is appended, and
    the file is synced and renamed to `path`. If the block fails, no new file remains. Raises
    OSError."""
    with atomic_write(path) as file:
        yield file
        file.flush()
        file.seek(0)
        file.write(hashlib.file_digest(cast(BufferedRandom, file), "sha256").digest())
