"""The resources that all groups of components share."""

from msgspec import Struct

from metastore.engines.store import Store
from metastore.node.access.node_keys import NodeSecurity
from metastore.node.logs import Logger
from metastore.node.monitoring.status_board import StatusBoard
from metastore.node.runtime.environment import Environment, Inbox
from metastore.node.services.capacity import Capacity
from metastore.node.settings.schema import Settings
from metastore.node.storage.identity import Identity

CHECK_MS = 500  # the interval of periodic checks that are not urgent enough for every tick


class Resources(Struct, frozen=True, kw_only=True):
    """The parts of a node that exist before its Raft core."""

    settings: Settings
    capacity: Capacity  # the limits as computed at startup
    identity: Identity
    environment: Environment
    log: Logger
    security: NodeSecurity | None
    store: Store
    inbox: Inbox
    status_board: StatusBoard

    @property
    def ticks_per_check(self) -> int:
        return max(1, CHECK_MS // self.settings.tick_ms)

    @property
    def check_ms(self) -> int:
        """The time between two calls of `on_check`: about CHECK_MS, in whole ticks."""
        return self.ticks_per_check * self.settings.tick_ms
