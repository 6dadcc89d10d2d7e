"""Handles the clients of other nodes on the leader, as if they were connected to the leader.

This module runs on the loop and converts each forwarded request into an ordinary client message.
The message then passes the same admission and the same request handler as any other message.
"""

import struct
from collections.abc import Callable, Sequence

from msgspec import Struct

from metastore.node import codec
from metastore.node.raft.model import RaftRole
from metastore.node.raft.node import RaftCore
from metastore.node.replies import FORWARDED
from metastore.transport.client_socket import ClientMessage
from metastore.transport.limits import PEER_PAYLOAD_BYTES_MAX
from metastore.transport.protocol.envelope import (
    Error,
    ErrorCode,
    ReadLevel,
    Request,
    peek_request_id,
)

_IDENTITY = struct.Struct(f">10sQ{codec.INSTANCE_ID_BYTES}s")
FRAME_OVERHEAD_BYTES = 256  # bytes reserved for wrapping a reply in a peer message


class _Sender(Struct):
    """The requests from one process of another node. All numbers up to `last` are settled: their
    requests were accepted, or are permanently lost. `is_open` is True if no request from `start` to
    `last` is missing."""

    instance_id: bytes
    start: int = 0
    last: int = 0
    is_open: bool = False


class ForwardedClients:
    """The caller calls `accept` for each payload with requests. `reply` stores the replies, and
    `flush` sends them."""

    def __init__(self, core: RaftCore, send: Callable[[int, bytes], bool]) -> None:
        """`send(node_id, payload)` sends a payload to a peer."""
        self._core = core
        self._send = send
        self._senders: dict[int, _Sender] = {}
        # Unsent replies, keyed by the (node ID, instance ID) of the forwarding process.
        self._answers: dict[tuple[int, bytes], list[bytes]] = {}

    def accept(self, node_id: int, requests: codec.ForwardedRequests) -> list[ClientMessage]:
        """Returns the requests that must be carried out now.

        Requests that arrived before are left out. If a request was lost, all later ones are also
        left out, because the requests of a client must stay in order."""
        sender = self._sender_or_none(node_id, requests)
        last = requests.first + len(requests.requests) - 1
        if sender is None:
            return []
        if requests.start > sender.start:
            sender.start, sender.last, sender.is_open = requests.start, requests.start - 1, True
        if sender.is_open and requests.first == sender.last + 1:
            sender.last = last
            return [
                ClientMessage(
                    _IDENTITY.pack(FORWARDED, node_id, requests.instance_id) + client,
                    Request(requests.first + position, ReadLevel.LINEARIZABLE, request),
                    user,
                )
                for position, (client, user, request) in enumerate(requests.requests)
            ]
        if last > sender.last:  # otherwise, each request was already accepted or reported lost
            lost = codec.RequestsLost(requests.instance_id, sender.last + 1, last)
            sender.last, sender.is_open = last, False
            self._send(node_id, codec.encode_notice(lost))
        return []

    def _sender_or_none(self, node_id: int, requests: codec.ForwardedRequests) -> _Sender | None:
        """Returns the state of the sending process. Returns None if an earlier process of this node
        may have accepted the requests already."""
        sender = self._senders.get(node_id)
        if sender is not None and sender.instance_id == requests.instance_id:
            return sender
        # A process never leads in a term in which an earlier process of the same node has led.
        if self._core.role is not RaftRole.LEADER or self._core.term != requests.term:
            return None
        # The transport refuses older processes of the other node, so these requests come from the
        # newest.
        sender = self._senders[node_id] = _Sender(requests.instance_id)
        return sender

    def reply(self, identity: bytes, frames: Sequence[bytes]) -> None:
        _, node_id, instance_id = _IDENTITY.unpack_from(identity)
        self._answers.setdefault((node_id, instance_id), []).extend(frames)

    def flush(self) -> None:
        """Sends the stored replies, in as few payloads as possible."""
        kept, self._answers = self._answers, {}
        for (node_id, instance_id), answers in kept.items():
            group: list[bytes] = []
            size_bytes = 0
            for answer in map(_answer_or_error, answers):
                is_full = size_bytes + len(answer) > codec.PAYLOAD_BYTES_AIM
                if group and (is_full or len(group) == codec.ROWS_MAX):
                    self._send(
                        node_id, codec.encode_notice(codec.ForwardedReplies(instance_id, group))
                    )
                    group, size_bytes = [], 0
                group.append(answer)
                size_bytes += len(answer)
            self._send(node_id, codec.encode_notice(codec.ForwardedReplies(instance_id, group)))


def _answer_or_error(answer: bytes) -> bytes:
    """Returns the reply, or an error if the reply is too large for a payload."""
    if len(answer) <= PEER_PAYLOAD_BYTES_MAX - FRAME_OVERHEAD_BYTES:
        return answer
    request_id = peek_request_id(answer)
    text = f"the reply of {len(answer)} bytes is too large to be forwarded"
    return Error(request_id, ErrorCode.OUTCOME_UNKNOWN, text).encode()
