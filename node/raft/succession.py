"""Fast failover: followers that have lost their leader campaign in succession order.

In plain Raft, each follower waits for a random time so that split votes are rare. Here, the leader
announces a succession order in its heartbeats. The first successor campaigns as soon as the leader
is lost, and each of the others in a later campaign slot. The order affects only when a node
campaigns, never the result. Without an announced order, this module has no effect. See
docs/internals/raft.md#when-the-leader-fails.
"""

from metastore.node.raft import elections
from metastore.node.raft.events import EventKind
from metastore.node.raft.messages import Campaign, RequestPreVote
from metastore.node.raft.model import NO_LIMIT, NO_NODE, RaftRole
from metastore.node.raft.state import ServerState


def on_tick(raft: ServerState) -> None:
    """Forgets a leader that has been silent for an election timeout, or campaigns once this node's
    slot has arrived."""
    if raft.leader_id == NO_NODE:
        _maybe_campaign(raft)
    elif raft.election_elapsed >= raft.config.election_timeout_ticks:
        lose_leader(raft)


def lose_leader(raft: ServerState) -> bool:
    """Forgets the leader, which is probably down. Returns False if this follower must keep it."""
    if not raft.successors or raft.leader_id in (NO_NODE, raft.id):
        return False
    raft.emit(EventKind.LEADER_FORGOTTEN, leader=raft.leader_id, term=raft.term)
    raft.leader_id = NO_NODE
    # Restart the election timeout, so that the successors have time to campaign in order.
    raft.election_elapsed = 0
    order = raft.successors
    position = order.index(raft.id) if raft.id in order else len(order)
    raft.campaign_tick = raft.ticks + position * raft.config.campaign_slot_ticks
    # The first successor can notice the loss a moment earlier, and asks only once.
    tick, request = raft.ignored_pre_vote
    raft.ignored_pre_vote = (0, None)
    is_recent = raft.ticks - tick <= raft.config.campaign_slot_ticks
    if request is not None and request.term > raft.term and is_recent:
        on_pre_vote_request(raft, request)
    _maybe_campaign(raft)
    return True


def on_pre_vote_request(raft: ServerState, request: RequestPreVote) -> None:
    """Replies to the request, and decides whether this node or the sender campaigns."""
    elections.on_vote_request(raft, request)
    if not raft.successors:
        return
    own = (raft.log.last_term, raft.log.last_index)
    other = (request.last_log_term, request.last_log_index)
    is_rival = raft.role is RaftRole.PRE_CANDIDATE and request.term > raft.term
    if is_rival and (other, raft.id) > (own, request.sender):
        # Two slots overlap, for example because the order had just changed. If both nodes won their
        # pre-votes, the votes would split.
        raft.become_follower(raft.term, NO_NODE)
    elif other < own and raft.campaign_tick != NO_LIMIT:
        # The sender cannot win, so do not wait for its turn to end.
        raft.campaign_tick -= raft.config.campaign_slot_ticks
        _maybe_campaign(raft)


def _maybe_campaign(raft: ServerState) -> None:
    if (
        raft.ticks >= raft.campaign_tick
        and raft.role is RaftRole.FOLLOWER
        and raft.leader_id == NO_NODE
    ):
        raft.campaign_tick = NO_LIMIT
        if raft.is_promotable:
            elections.on_campaign(raft, Campaign(sender=raft.id, to=raft.id))
