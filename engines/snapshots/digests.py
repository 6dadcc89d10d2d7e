"""The digest of the whole replicated state, used to find replicas whose state differs.

The digest covers everything that log entries create: all readable versions, leases, sessions with
their kept replies, users and roles, revisions, and alarms.

The digest of a state is the same on every engine and in every process, regardless of the progress
of the physical compaction. So the digest does not cover the size of the store, which shrinks with
that compaction. A separate thread computes the digest from a frozen state, with pauses for the
other threads.

The *hash* of etcd's API works in the same way, but covers only the readable versions of keys.
"""

import hashlib
from collections.abc import Callable, Iterable, Iterator
from zlib import crc32

import msgpack
from msgspec import Struct

from metastore.engines.contract import SnapshotMeta, StorageDamaged, StorageFailed
from metastore.engines.meta_rows import SCALARS_ROW, MetaRow, Scalars, decode_scalars
from metastore.engines.records import KeyValue, visible
from metastore.engines.writing.validation import COMPACTED_AWAY, IN_THE_FUTURE
from metastore.transport.protocol.failures import Reason
from metastore.transport.protocol.results import HashOk
from metastore.transport.protocol.schema import encode_results

DIGEST_BYTES = 16
DIGEST_FORMAT = 1  # increase this when the hashed data or its encoding changes; see `digest_of`
UNREADABLE = bytes(DIGEST_BYTES)  # the placeholder digest for a state that is damaged on disk
PARTS_AT_ONCE = 256  # records or rows hashed between two pauses; takes well under 1 ms
BYTES_AT_ONCE = 1 << 20


_NEVER_COMPACTED = -1  # the compact revision that etcd returns if there was no compaction


class Digest(Struct, frozen=True):
    """The digest of the state after the entry `applied`.

    `value` does not cover `applied.configuration`, which contains the members."""

    applied: SnapshotMeta
    value: bytes


class FrozenState(Struct, frozen=True):
    """The input of a digest or a hash. Only the thread that computes it may read the iterables."""

    applied: SnapshotMeta
    versions: Iterable[KeyValue]  # sorted by key, then by mod_revision
    meta_rows: Iterable[MetaRow]  # sorted by name
    compacted: int
    revision: int


def digest_of(
    state: FrozenState,
    stopped: Callable[[], bool],
    pause: Callable[[], None] = lambda: None,
) -> Digest | None:
    """Returns the digest of a frozen state, or None if the computation was stopped.

    Between two pieces of work, the function calls `pause`, and ends if `stopped` returns True. If
    the state is damaged on the disk, its digest is UNREADABLE. Never raises an exception.

    Every change of the hashed data or of its encoding needs a higher DIGEST_FORMAT. Digests of
    different formats are never compared, so a cluster can be upgraded node by node."""
    hashed = hashlib.blake2b(digest_size=DIGEST_BYTES)
    try:
        for position, piece in enumerate(_together(_parts(state))):
            if position:
                pause()
                if stopped():
                    return None
            hashed.update(piece)
    except StorageDamaged:
        return Digest(state.applied, UNREADABLE)
    except StorageFailed:
        return None  # the store was closed or has failed; the node handles both elsewhere
    return Digest(state.applied, hashed.digest())


def _parts(state: FrozenState) -> Iterator[bytes]:
    """Yields the data to hash. The end of each part is unambiguous, because all are msgpack."""
    pack: Callable[[object], bytes] = msgpack.Packer().pack
    yield pack((DIGEST_FORMAT, state.applied.index, state.applied.term))
    for record in visible(state.versions, state.compacted, state.revision):
        yield pack(record)
    scalars = Scalars()  # the defaults apply if the store is empty and has no SCALARS_ROW
    for name, value in state.meta_rows:
        if name == SCALARS_ROW:
            scalars = decode_scalars(value)
        else:
            yield pack((name, value))
    yield pack(scalars._replace(size_bytes=0))


def _together(parts: Iterator[bytes]) -> Iterator[bytes]:
    """Joins parts to larger pieces. The caller pauses between two pieces."""
    group: list[bytes] = []
    size = 0
    for part in parts:
        group.append(part)
        size += len(part)
        if len(group) >= PARTS_AT_ONCE or size >= BYTES_AT_ONCE:
            yield b"".join(group)
            group, size = [], 0
    yield b"".join(group)


def hash_versions(versions: Iterable[KeyValue], compacted: int, revision: int) -> int:
    """Returns a 32-bit hash over the versions that are readable from `compacted` to `revision`.

    `versions` must be as returned by Records.versions. Any thread may call this function, because
    it reads only its arguments."""
    pack = msgpack.Packer().pack
    value = crc32(pack((compacted, revision)))
    for record in visible(versions, compacted, revision):
        value = crc32(pack(record), value)
    return value


def hash_reply(
    state: FrozenState, revision: int, stopped: Callable[[], bool], pause: Callable[[], None]
) -> bytes:
    """Returns the encoded reply to a Hash at `revision`; 0 means the newest revision. The reply is
    an error if the store is damaged, or is closed during the computation."""
    hashed = revision if revision > 0 else state.revision
    if hashed < state.compacted:
        return encode_results((COMPACTED_AWAY,))
    if hashed > state.revision:
        return encode_results((IN_THE_FUTURE,))
    try:
        value = hash_versions(_in_turns(state.versions, stopped, pause), state.compacted, hashed)
    except (StorageDamaged, StorageFailed) as error:
        return encode_results((Reason.NOT_POSSIBLE.detailed(str(error)),))
    compacted = state.compacted or _NEVER_COMPACTED
    return encode_results((HashOk(state.revision, value, compacted, hashed),))


def _in_turns(
    versions: Iterable[KeyValue], stopped: Callable[[], bool], pause: Callable[[], None]
) -> Iterator[KeyValue]:
    for position, record in enumerate(versions):
        if position % PARTS_AT_ONCE == 0:
            if stopped():
                raise StorageFailed("metastore: the store was closed during the operation")
            pause()
        yield record
