"""When a relay or `Outbox.flush` sweeps the table again, and when it reports a refusal."""

from metastore.base import clock
from metastore.client.errors import WrongVersion
from metastore.integrations.sqlalchemy.protocol import Mover
from metastore.integrations.sqlalchemy.sweep import Sweeper

# A relay waits for about a tenth of the time since it last sent a message, within these bounds.
WAIT_S_MIN, WAIT_S_MAX, WAIT_GROWTH = 0.01, 0.2, 1.1
REFUSAL_S = 2.0  # how long a relay serves other queues before it reports a refusal and tries again


class Pace:
    """The polls of one relay.

    Attributes:
        wait_s: How long the relay waits before its next poll.
    """

    def __init__(self) -> None:
        self.wait_s = WAIT_S_MAX

    async def poll(self, sweeper: Sweeper) -> None:
        """Sends the waiting rows, and then raises the first refusal. After REFUSAL_S, a refusal no
        longer waits for the backlog of other queues."""
        self.wait_s = min(self.wait_s * WAIT_GROWTH, WAIT_S_MAX)
        report_at = clock.now() + REFUSAL_S
        while True:
            sweep = await sweeper.sweep()
            if sweep.was_overtaken:
                self.wait_s = WAIT_S_MAX  # one relay is faster than two
            elif sweep.has_sent:
                self.wait_s = WAIT_S_MIN
            if not sweep.has_more or (sweeper.refusal is not None and clock.now() >= report_at):
                break
        if sweeper.refusal is not None:
            raise sweeper.refusal


async def flush(mover: Mover) -> None:
    """Sends all rows that the store accepts, and then raises the first refusal.

    Like any call, it waits for a higher cluster version until the client's timeout, because the
    nodes of a new cluster may be about to register theirs."""
    deadline = clock.now() + mover.backend.renewer.timeout_s
    while True:
        sweeper = Sweeper(mover)
        while (sweep := await sweeper.sweep()).has_more or sweep.was_overtaken:
            pass
        if sweeper.refusal is None:
            return
        if not isinstance(sweeper.refusal, WrongVersion) or clock.now() >= deadline:
            raise sweeper.refusal
        await mover.backend.sleep(WAIT_S_MAX)
