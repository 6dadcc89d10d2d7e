"""Puts servers directly into a role, for tests of the behaviour in that role. Based on
raft_server.py.

No vote requests and no appends are sent.
"""

from metastore.node.raft.messages import AppendEntries, Message
from metastore.node.raft.model import RaftRole
from metastore.node.raft.progress import Progress
from metastore.node.tests.raft.raft_network import Network
from metastore.node.tests.raft.raft_server import Server


def put_in_role(server: Server, role: RaftRole) -> Server:
    """Sets the role of a server. A candidate or leader gets the next term; other roles keep the
    term.
    """
    raft = server.core.raft
    if role is RaftRole.FOLLOWER:
        raft.become_follower(raft.term, 0)
    elif role is RaftRole.PRE_CANDIDATE:
        raft.become_pre_candidate()
    else:
        raft.become_candidate()
        if role is RaftRole.LEADER:
            raft.become_leader()
    return server


def as_leader(server: Server) -> Server:
    """Makes the server leader of the next term. Its empty entry is durable only on this server."""
    put_in_role(server, RaftRole.LEADER)
    server.read()
    return server


def progress_of(server: Server, node_id: int) -> Progress:
    """Returns the leader's own object, not a copy."""
    return server.core.raft.tracker.progress[node_id]


def appends(messages: list[Message]) -> list[AppendEntries]:
    """Returns only the appends."""
    return [message for message in messages if isinstance(message, AppendEntries)]


def proposed(server: Server, data: bytes = b"somedata") -> list[AppendEntries]:
    """Proposes data. Returns the appends that the server sends."""
    server.core.propose(data)
    return appends(server.read())


def roles(network: Network) -> list[RaftRole]:
    return [server.core.role for server in network.servers.values()]


def terms(network: Network) -> list[int]:
    return [server.core.term for server in network.servers.values()]
