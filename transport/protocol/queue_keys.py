"""The keys of a queue that the operations Enqueue, Claim and Settle read and write.

Each key is the prefix of its queue, followed by one of these:

    bodies/<id>         the content of a message, which never moves
    ready/<id>-<ms>     the place of a message without a delay, which was added at <ms>
    timed/<ms>-<id>     the place of a message that is due at <ms>
    taken/<place>       the claim of a worker, under its lease; the value is its time
    dead/<id>           the note of a message that has no place any more

Ids grow with the revision. Times are milliseconds since 1970, by the clock of the leader. Both have
a fixed width, so the places are in the order in which workers get them.

The value of a place is the number of its claims without a result, followed by the note that the
last result has left. A place without a body is deleted at its next claim or result.
Only clients read notes; see activity/queues.py.
"""

import re

BODIES, READY, TIMED, TAKEN, DEAD = b"bodies/", b"ready/", b"timed/", b"taken/", b"dead/"
PLACE_BYTES = 42  # the length of every place
SHORT_NOTE_BYTES = 320  # a full store accepts such notes without a limit, so that workers go on
TIME_MS_MAX = 10**15 - 1

_PLACE = re.compile(rb"ready/([0-9]{20})-([0-9]{15})|timed/([0-9]{15})-([0-9]{20})")
_CLAIMS = re.compile(rb"[0-9]{0,18}")


def ready_place(message_id: bytes, added_ms: int) -> bytes:
    return b"%s%s-%s" % (READY, message_id, _digits(added_ms))


def timed_place(message_id: bytes, due_ms: int) -> bytes:
    return b"%s%s-%s" % (TIMED, _digits(due_ms), message_id)


def parse_place(place: bytes) -> tuple[bytes, int] | None:
    """Returns the id of the message and the time from which it is due. Returns None if another
    program has written the key."""
    if (found := _PLACE.fullmatch(place)) is None:
        return None
    return found[1] or found[4], int(found[2] or found[3])


def split_value(value: bytes) -> tuple[int, bytes]:
    """Returns the number of claims and the note, given the value of a place."""
    digits = found[0] if (found := _CLAIMS.match(value)) else b""
    return int(digits or 0), value[len(digits) :].removeprefix(b" ")


def join_value(claims: int, note: bytes) -> bytes:
    return b"%d %s" % (claims, note) if note else b"%d" % claims


def _digits(time_ms: int) -> bytes:
    return b"%015d" % min(max(time_ms, 0), TIME_MS_MAX)
