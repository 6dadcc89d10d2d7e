"""Code that all other packages share: files, clocks, and the calls of the operating system.

system             the calls that differ between Linux and macOS
clock              the clocks
trusted_paths      opens paths without letting root follow the symbolic links of other users
private_files      creates files that only their owner can read
atomic_files       gives a file its final name only when the file is complete
file_locks         locks files and directories against other processes
record_locks       locks ranges of a file, to show that this process is alive
external_sort      sorts more items than fit into memory
exception_groups   finds the exceptions that a task group has wrapped
user_text          escapes and shortens the text of users, for logs, errors and terminals
log_lines          writes the log of a node or a gateway
service_manager    reports the state of the process to its service manager, usually systemd
standard_streams   replaces standard streams that the caller has closed
stalled_output     writes to a pipe or a terminal without waiting for a reader that has stalled
etcd_options       defaults and formats of the options of etcd
tls, certificates  the certificates of servers for HTTP and gRPC, and when they expire
redirection        lets a test runner replace the stores of a process
decoding           encodes msgpack, and decodes it against type annotations
values             reads a stored value as text or as JSON
"""
