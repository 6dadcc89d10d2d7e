"""Hashes and checks passwords with bcrypt, as etcd does, off the event loop.

A check takes tens of milliseconds by design, so checks run on a small thread pool with a bounded
queue. Passwords are never stored or logged. Checking an unknown user takes as long as checking a
wrong password.
"""

import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import bcrypt

from metastore.base.etcd_options import BCRYPT_COST
from metastore.etcd.calls import ApiError, Status
from metastore.etcd.failures import TOO_MANY

# bcrypt uses only this many bytes of a password. etcd ignores the rest, but the library refuses
# longer passwords.
BYTES_USED = 72
AT_ONCE_MAX = 2
WAITING_MAX = 256  # maximum number of queued bcrypt jobs; with more, callers would likely time out


class Passwords:
    """Runs the password checks for one event loop. `close` shuts down the threads."""

    def __init__(self, cost: int = BCRYPT_COST) -> None:
        self._cost = cost
        self._threads = ThreadPoolExecutor(AT_ONCE_MAX, "password")
        self._under_way = 0
        # Used for users without a hash. No password matches it, but the check takes as long as any
        # other.
        self._dummy_hash = b"$2a$%02d$" % cost + b"." * 53

    async def hash(self, password: str) -> bytes:
        """Returns the hash of a password. Raises ApiError if too many requests are waiting."""

        def work() -> bytes:
            # Go's library writes version 2a, and etcd must be able to read the hash.
            salt = bcrypt.gensalt(self._cost, prefix=b"2a")
            return bcrypt.hashpw(_bytes_of(password), salt)

        return await self._run(work)

    async def is_right(self, password: str, hashed: bytes) -> bool:
        """Returns whether the password matches the hash.

        `hashed` is b"" if the user does not exist or has no password. The result is then False, but
        takes as long as any other check. Raises ApiError if too many requests are waiting.
        """

        def work() -> bool:
            try:
                return bcrypt.checkpw(_bytes_of(password), hashed or self._dummy_hash)
            except ValueError:  # the stored value is not a bcrypt hash
                return False

        return await self._run(work) and bool(hashed)

    def close(self) -> None:
        self._threads.shutdown(wait=False, cancel_futures=True)

    async def _run[Result](self, work: Callable[[], Result]) -> Result:
        if self._under_way >= AT_ONCE_MAX + WAITING_MAX:
            raise ApiError(Status.RESOURCE_EXHAUSTED, TOO_MANY)
        self._under_way += 1
        try:
            return await asyncio.get_running_loop().run_in_executor(self._threads, work)
        finally:
            self._under_way -= 1


def _bytes_of(password: str) -> bytes:
    return password.encode()[:BYTES_USED]
