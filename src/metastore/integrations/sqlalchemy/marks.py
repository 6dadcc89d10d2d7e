"""Keeps the relays of two applications that share a table by mistake from mixing their messages.

Each store and namespace has a random mark, which a copy or a backup keeps. `put` knows no store.
But if its engine has a relay in this process, the row's token begins with that relay's mark, so
that another application's relay can leave the row alone. The marks are stored data.
"""

import time
import uuid
from contextlib import suppress

import sqlalchemy as sa

from metastore import Leader, aio, ops
from metastore.client.errors import RequestRefused
from metastore.client.process.log import LOG
from metastore.client.recipes.leader import LEADERS
from metastore.integrations.sqlalchemy.protocol import PREFIX, Mover
from metastore.integrations.sqlalchemy.sweep import Head

MARK_KEY = PREFIX + "#mark"
MARK_START, MARK_LENGTH = "m", 8  # no unmarked token begins with this letter, which is no hex digit
FOREIGN_S = 60.0  # how long a relay leaves a row to another store, which may have been replaced


class Marks:
    """The marks that one Outbox knows in this process.

    Attributes:
        own: The marks of all its relays so far, because each test has a new store.
    """

    def __init__(self) -> None:
        self.own: set[str] = set()
        self._relays: dict[Leader | aio.Leader, RelayMark] = {}  # replaced, because threads read it

    def add(self, leader: Leader | aio.Leader, mark: RelayMark) -> None:
        running = {one: its for one, its in self._relays.items() if one in LEADERS}
        self._relays = running | {leader: mark}

    def stamp(self, token: str, connection: sa.Connection) -> str:
        """Marks the token if it is certain for which store the connection's rows are meant."""
        running = (mark for leader, mark in self._relays.items() if leader in LEADERS)
        texts = {mark.text for mark in running if mark.applies_to(connection)}
        return texts.pop() + token[MARK_LENGTH:] if len(texts) == 1 else token


class RelayMark:
    """The mark of one relay's store and namespace.

    Attributes:
        text: The mark, or "" while it is unknown. A relay without one sends all rows.
    """

    def __init__(self, mover: Mover, marks: Marks) -> None:
        self._mover, self._own = mover, marks.own
        self.text = ""
        self._logged: set[tuple[str, bool]] = set()

    def applies_to(self, connection: sa.Connection) -> bool:
        return bool(self.text) and self._mover.database.is_reached_by(connection)

    async def load(self) -> None:
        """Reads the mark, and creates it if the store has none."""
        if not (text := await self._read()):
            new = MARK_START + uuid.uuid4().hex[: MARK_LENGTH - len(MARK_START)]
            with suppress(RequestRefused):  # the first row reports a full store
                await self._mover.transact([ops.put(MARK_KEY, new, if_absent=True)])
            text = await self._read()
        self._own.add(text)
        self.text = text

    async def _read(self) -> str:
        backend = self._mover.backend
        found = await backend.range(backend.namespace.whole_key(MARK_KEY), b"")
        return found.items[0].text if found.items else ""

    def is_ours(self, row: Head) -> bool:
        """Returns whether this relay may send the row. Logs the first one of each other store."""
        mark = row.token[:MARK_LENGTH]
        if not self.text or not mark.startswith(MARK_START) or mark in self._own:
            return True
        is_overdue = time.time() - row.created_s >= FOREIGN_S
        if (event := (mark, is_overdue)) not in self._logged:
            self._logged.add(event)
            log, verb = (LOG.error, "takes over") if is_overdue else (LOG.warning, "has found")
            text = "outbox relay %s messages for another store or namespace: table=%r queue=%r; %s"
            advice = "unless you have replaced the store, give each application's Outbox a name"
            log(text, verb, self._mover.table.name, row.queue, advice)
        return is_overdue
