"""Process support that nodes, gateways and commands share: systemd, streams, warning thresholds.

log_lines         writes the log of a node or a gateway
quick_dataclass   a `dataclass` decorator that keeps the start of a process short
service_manager   reports the state of the process to its service manager, usually systemd
standard_streams  replaces standard streams that the caller has closed
system            the calls that differ between Linux and macOS
"""
