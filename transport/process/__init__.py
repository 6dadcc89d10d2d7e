"""Process support that nodes, gateways and commands share: systemd, streams, warning thresholds.

service_manager   reports the state of the process to its service manager, usually systemd
standard_streams  replaces standard streams that the caller has closed
system            the calls that differ between Linux and macOS
warning_levels    the thresholds for the warnings of `metastore doctor`
"""
