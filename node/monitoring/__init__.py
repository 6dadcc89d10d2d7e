"""Reports the state of a node in its status, in its log and to the service manager.

status_board      the published status, which any thread can read
status_details    collects the details of the status
status_publisher  decides when the status is published
health            monitors the node and its cluster, and logs each change
write_probe       measures whether entries commit, also in an idle cluster
links             measures which ports of other members cannot be reached
histograms        collects what request_times.py and round_trips.py measure
recent_past       keeps the last hour, for the dashboard
metrics_server    serves the metrics and the health over HTTP
repeats           limits how often a repeated event is logged
readiness         determines when the node has caught up after its start
service_state     reports the state to the service manager, usually systemd
"""
