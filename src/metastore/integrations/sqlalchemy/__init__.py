"""An outbox, which sends a message to a queue if, and only if, an SQL transaction commits.

outbox       the public class
table        the table, and how `put` inserts a row
protocol     how a relay moves one batch of rows to the store exactly once
sweep        which rows form the next batch: paging, and bisection after a refusal
pacing       when a relay or `flush` sweeps again, and when it reports a refusal
marks        how a relay recognizes the rows of another application
connections  what each database needs of a relay's connection
"""

try:
    import sqlalchemy  # noqa: F401
except ModuleNotFoundError as error:
    raise ImportError(
        "this module requires SQLAlchemy 2: pip install 'SQLAlchemy[asyncio]'"
    ) from error

from metastore.integrations.sqlalchemy.outbox import Outbox

__all__ = ["Outbox"]
