"""The members of the cluster: the replicated member list, and everything that changes it.

    manager               maintains the list, and handles requests on the leader
    failure_detector      which members take part, and for how long the others have been silent
    standstills           whose log does not advance, and when a leader must give way
    registrant            tells the leader who has sent a registration
    planning              plans a change, and checks it
    held_refusals         delays the refusal of a registration until the leader is confirmed
    succession_policy     chooses learners to promote, and the next leader
    leadership_transfer   transfers the leadership
    follower_reports      reports which nodes must not lead yet, and which have watches
    own_membership        this node's member list, and what it says about the node itself
    address_book          the addresses of all members
    enrollment            assigns a member ID to an empty node, in a new or a running cluster
    registration_request  encodes a registration or an enrollment, and interprets the reply
    registration          registers this node with the leader, in its own thread
    split_brain_guard     refuses clients while this node may be a copy or cause a split brain
    prober                schedules the guard's probes, and keeps the latest replies

The member list is stored only in the replicated log
and its snapshots. The settings define the members only at the first start of a cluster.
"""
