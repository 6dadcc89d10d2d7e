"""Refuses clients on a replica whose data differ from the other replicas.

This module runs on the loop. The replicated state contains the list of fenced replicas. This module
only reads that list and refuses the clients. Raft continues on a fenced node, because its log is as
good as that of any other member, and its vote may be needed.
"""

from typing import Any

from metastore.engines.store import Store
from metastore.node.raft.node import RaftCore
from metastore.node.replies import Replies
from metastore.node.requests.pending_proposals import (
    is_about_members,
    may_be_read,
    single_operation,
)
from metastore.transport.protocol.envelope import (
    BackupRequest,
    ClientFrame,
    ErrorCode,
    Fetch,
    Request,
    encode_error,
)
from metastore.transport.protocol.schema import Op

_ALARMS = int(Op.ALARMS)


class Fence:
    """`is_fenced` is the result of the last `update`. The caller must call `update` after every
    change of the state."""

    def __init__(
        self,
        core: RaftCore,
        store: Store,
        directory_id: int,
        replies: Replies,
        logger: Any,
    ) -> None:
        self._core = core
        self._store = store
        self._replies = replies
        self._log = logger
        self._own_replica = (core.id, directory_id)
        self.is_fenced = False
        self.refused_count = 0

    def update(self) -> bool:
        """Updates `is_fenced` from the state. Returns whether the value has changed. While the
        replica is fenced, the node starts no elections."""
        is_fenced = self._own_replica in self._store.fenced
        if is_fenced == self.is_fenced:
            return False
        self.is_fenced = is_fenced
        self._core.set_may_lead(not is_fenced)
        if is_fenced:
            self._log.error("this replica is fenced", reason=self.reason)
        else:
            self._log.warning("this replica is fenced no more")
        return True

    @property
    def reason(self) -> str:
        """Returns why this replica is fenced, or "" if it is not fenced."""
        if not self.is_fenced:
            return ""
        node_id = self._own_replica[0]
        return (
            f"the data of node {node_id} differ from those of the other replicas; it serves no "
            "clients until it is started with an empty data_dir"
        )

    def refuses(self, identity: bytes, frame: ClientFrame) -> bool:
        """Returns whether the frame is refused. In this case, the client also gets an error. Call
        this method only while `is_fenced` is true.

        Requests about the members and for the alarms are allowed. Frames for watches also pass,
        because the watches are closed separately."""
        if isinstance(frame, Request):
            if _passes(frame.request):
                return False
        elif not isinstance(frame, BackupRequest | Fetch):
            return False
        self.refused_count += 1
        self._replies.add(identity, encode_error(frame.request_id, ErrorCode.CORRUPT, self.reason))
        return True


def _passes(request: bytes) -> bool:
    if not may_be_read(request):
        return False
    return is_about_members(request) or single_operation(request) == _ALARMS
