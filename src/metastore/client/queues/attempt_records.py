"""Decodes and encodes the attempt record of a message, which any client can have forged."""

from contextlib import suppress

from metastore.activity.queues import AttemptRecord, FailedAttempt
from metastore.client.arguments import INT64_MAX

# Above the longest attempt record that workers write, and below one request.
NOTE_BYTES_MAX = 800 << 10


def read_attempt_record(encoded_history: bytes) -> AttemptRecord:
    """Returns a record with one failure that says so if the stored one is malformed."""
    with suppress(RecursionError):
        history = AttemptRecord.from_note(encoded_history)
        counts = (
            history.attempts,
            history.interruptions,
            history.rejections,
            history.postponements,
        )
        if all(0 <= count <= INT64_MAX for count in counts):
            return history
    return AttemptRecord(
        failures=(FailedAttempt(attempt=0, reason="the stored attempt record is malformed"),)
    )


def encode_attempt_record(history: AttemptRecord) -> bytes:
    """A forged attempt record can be too large or too deeply nested to be stored again."""
    with suppress(RecursionError):
        if len(encoded_history := history.encode()) <= NOTE_BYTES_MAX:
            return encoded_history
    return history.shortened().encode()
