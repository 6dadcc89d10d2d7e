"""Decides what a client does about a node with another timeline or another cluster ID.

A client follows a store that has replaced its own, but never mixes the replies of two stores. These
functions have no side effects; pool.py acts on their decisions.
"""

from enum import Enum, auto

from metastore.transport.protocol.envelope import TimelineId

OLDER_TIMELINE = (
    "this node has the store from before a restore, but this client has already used the "
    "restored store; stop the node, or restart the application if the restore was undone"
)
OTHER_STORE = "this node belongs to a different store than the nodes that this client has used"


class Decision(Enum):
    ACCEPT = auto()
    SWITCH = auto()  # forget the known store, and continue with the store of this node
    SKIP_NODE = auto()  # close this connection, and continue with the other nodes
    FAIL_CLIENT = auto()  # fail all requests, because the application's endpoints are wrong


def decide_on_timeline(
    known: TimelineId | None, found: TimelineId, *, is_given: bool, have_others_failed: bool
) -> tuple[Decision, str]:
    """Decides about a node of the known cluster. Also returns the reason for SKIP_NODE, or "".

    is_given: the application gave the node's endpoint.
    have_others_failed: the last attempt to reach each other endpoint has failed.
    """
    if known is None or found == known:
        return Decision.ACCEPT, ""
    if found.lineage != known.lineage:
        # An unrelated store counts only if it is all that is left at the client's addresses.
        if not (is_given and have_others_failed):
            return Decision.SKIP_NODE, OTHER_STORE
    elif found.began_us < known.began_us:
        return Decision.SKIP_NODE, OLDER_TIMELINE
    return Decision.SWITCH, ""


def decide_on_other_cluster(*, is_given: bool, was_member: bool, is_old_alive: bool) -> Decision:
    """Decides about a node with another cluster ID.

    is_given: the application gave the node's endpoint.
    was_member: a node of the known cluster has used that endpoint.
    is_old_alive: the known cluster still responds at another endpoint.
    """
    if not is_given:
        # An address that only the nodes have reported may now belong to another machine.
        return Decision.SKIP_NODE
    if not was_member:
        return Decision.FAIL_CLIENT
    return Decision.SKIP_NODE if is_old_alive else Decision.SWITCH
