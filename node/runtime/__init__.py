"""The running node: one loop that drives the Raft core, and what the loop needs for this.

loop                the main loop, which shows the order of a turn
node                owns all components of a node, and connects their groups
parts/              the groups of components; resources.py has what they all use
voting_rules        decides when the node may vote or campaign, and which messages the core gets
effects             carries out the work that the core returns in a Ready
member_connections  connects the sockets to the current members
directory_fence     keeps the core from taking a member's new data directory for the old one
leader_search       starts the registration and the first election
status              collects and publishes the status
raft_node           the store's reference to the Raft node
environment         the interfaces to clocks, sockets and threads
system_environment  the real environment; the simulator has another one
"""
