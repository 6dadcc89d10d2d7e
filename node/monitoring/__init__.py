"""Reports the state of a node in its status, its log and its metrics.

status_board      builds the replies to status requests, in any thread
health            monitors the node and its cluster, and logs each change
cluster_states    records how the node saw the cluster, for the dashboard
round_trips       measures how long followers take to reply
activity          counts the findings about jobs and queues, and the messages of each queue
silent_holders    describes the processes that keep their leases without renewing them
metrics_server    serves the metrics and the health over HTTP
readiness         determines when the node has caught up after its start
"""
