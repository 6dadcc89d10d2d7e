"""Records which clients wait for which log entry, and classifies requests without decoding them.

Every accepted request ends with results, a refusal or an unknown outcome. One entry contains all
writes that the loop received in one turn, so one record per entry is sufficient.
"""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from metastore.node.replies import ANSWERED, Waiter
from metastore.transport.protocol.auth_ops import AS, AS_TOKEN, KEY_CHARACTERS, USER_HEADERS
from metastore.transport.protocol.member_ops import MEMBER_OPERATIONS, check_replicas, members
from metastore.transport.protocol.schema import Op, encode_request

# The maximum size of the data of one entry. An append with one entry then stays well below the
# maximum size of a peer message.
ENTRY_BYTES_MAX = 1 << 20
_ONE, _TWO = 0x91, 0x92  # the first byte of a msgpack array with one or two elements
# Plain ints, because a set finds them faster than members of an enum.
_PLAIN_READS = frozenset(
    map(
        int,
        (
            Op.RANGE,
            Op.FILTERED_RANGE,
            Op.LEASE_TIME_TO_LIVE,
            Op.LEASES,
            Op.HASH,
            Op.ALARMS,
        ),
    )
)
# Operations that can be read-only. A transaction is read-only if all of its operations are
# read-only. Some actions on users are read-only, too. Operations on members are included because
# the leader must not append them to the log like writes.
_MAYBE_READS = _PLAIN_READS | {int(Op.TXN), int(Op.AUTH)} | USER_HEADERS | MEMBER_OPERATIONS
# The header [AS, user, auth_revision] names the user of a request. The first byte of `user` and of
# `auth_revision` determines how many bytes the value takes. Only the usual encoding is supported
# here.
_HEADER = bytes((0x93, AS))
_REVISION_BYTES = {**dict.fromkeys(range(0x80), 1), 0xCC: 2, 0xCD: 3, 0xCE: 5, 0xCF: 9}
_SHORT_NAMES = range(0xA0, 0xC0)
_NAME_8 = 0xD9
_TOKEN_HEADER = bytes((_TWO, AS_TOKEN, _NAME_8, KEY_CHARACTERS))  # the key follows

_MEMBER_LIST = encode_request([members()])
_CHECK = encode_request([check_replicas()])


class Request(NamedTuple):
    """`weight` is the share of the reads that one log entry may cause, see Store.cost_of.
    `arrival_s` is the time of arrival, see request_times.py."""

    identity: bytes
    request_id: int
    data: bytes
    weight: float = 0.0
    arrival_s: float = 0.0

    @property
    def waiter(self) -> Waiter:
        return (self.identity, self.request_id)


def split_by_size(requests: Sequence[Request]) -> Iterator[Sequence[Request]]:
    """Yields the requests in groups of at most ENTRY_BYTES_MAX bytes and a weight of 1.

    A request that exceeds one of these limits gets a group of its own."""
    start, size, weight = 0, 0, 0.0
    for position, request in enumerate(requests):
        is_full = size + len(request.data) > ENTRY_BYTES_MAX or weight + request.weight > 1.0
        if size and is_full:
            yield requests[start:position]
            start, size, weight = position, 0, 0.0
        size += len(request.data)
        weight += request.weight
    if start < len(requests):
        yield requests[start:]


def may_be_read(request: bytes) -> bool:
    """Returns False if the request is certainly not read-only.

    Checks only the code of the first operation after the user's header, so the leader does not have
    to decode every write. If the result is True, the caller must decode the request, unless its
    only operation is a plain read."""
    if not request:
        return False
    first = request[0]
    at = 1 if 0x90 <= first <= 0x9F else 3 if first == 0xDC else 5 if first == 0xDD else 0
    if not at or len(request) <= at + 1:
        return False
    code = request[at + 1]
    if code in USER_HEADERS:
        code = _code_after_header(request, at)
    return code in _MAYBE_READS


def single_operation(request: bytes) -> int:
    """Returns the code of the only operation in the request, or 0 if there are several operations.

    A user's header before the operation is not counted. `may_be_read` must have returned True for
    the request."""
    if request[0] == _ONE:
        return request[2]
    if request[0] == _TWO and request[2] in USER_HEADERS:
        code = _code_after_header(request, 1)
        return 0 if code in USER_HEADERS else code
    return 0


def _code_after_header(request: bytes, at: int) -> int:
    """Returns the code of the operation after the user's header, which begins at position `at`.

    Returns AS if the encoding of the header is unusual or no operation follows."""
    if request.startswith(_TOKEN_HEADER, at):
        at += len(_TOKEN_HEADER) + KEY_CHARACTERS
        return request[at + 1] if at + 1 < len(request) else AS
    if request[at : at + 2] != _HEADER or len(request) < at + 4:
        return AS
    at += 2
    name = request[at]
    if name in _SHORT_NAMES:
        at += 1 + name - _SHORT_NAMES.start
    elif name == _NAME_8:
        at += 2 + request[at + 1]
    else:
        return AS
    if at >= len(request):
        return AS
    at += _REVISION_BYTES.get(request[at], len(request))
    return request[at + 1] if at + 1 < len(request) else AS


def is_plain_read(code: int) -> bool:
    """Returns whether this result of `single_operation` proves that the request is read-only."""
    return code in _PLAIN_READS


def is_about_members(request: bytes) -> bool:
    """Returns whether the request is an operation on members, which MembershipManager handles.

    `may_be_read` must have returned True for the request."""
    return request[0] == _ONE and request[2] in MEMBER_OPERATIONS


def is_member_list(request: bytes) -> bool:
    return request == _MEMBER_LIST


def is_check(request: bytes) -> bool:
    return request == _CHECK


class PendingProposals:
    """The waiting requests by log index, with the term in which their entry was appended."""

    def __init__(self) -> None:
        self._by_index: dict[int, tuple[int, Sequence[Waiter]]] = {}

    def __len__(self) -> int:
        return len(self._by_index)

    def add(self, index: int, term: int, waiters: Sequence[Waiter]) -> None:
        self._by_index[index] = (term, waiters)

    def take(self, index: int, term: int) -> tuple[Sequence[Waiter], bool]:
        """Removes and returns the requests that wait for the committed entry at `index`.

        The second value is True if the committed entry contains these requests. If the value is
        False, an entry of another term was committed at their index. By State Machine Safety, the
        entry with these requests can then never be committed, so the requests were not applied."""
        found = self._by_index.pop(index, None)
        if found is None:
            return (), False
        return found[1], found[0] == term

    def take_one_or_none(self, index: int, term: int, place: int) -> Waiter | None:
        """Returns the request at this place of a committed entry, and replaces it by ANSWERED."""
        proposed_in, waiters = self._by_index.get(index, (0, ()))
        if proposed_in != term:
            return None
        self._by_index[index] = (term, [*waiters[:place], ANSWERED, *waiters[place + 1 :]])
        return waiters[place]

    def take_all(self) -> list[Waiter]:
        """Removes and returns all waiting requests.

        Used when this node can no longer determine their outcome, because it lost leadership or
        stops."""
        waiters = [waiter for _, group in self._by_index.values() for waiter in group]
        self._by_index.clear()
        return [waiter for waiter in waiters if waiter is not ANSWERED]
