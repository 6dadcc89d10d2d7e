"""The `metastore` command. Subcommands are imported only when they are used.

main           the table of subcommands, and error handling
options        the global options, which precede the command name
addresses      creates a client from options, environment variables or ./cluster.json
folder         the --dir option for a `metastore.open` folder
folder_node    attaches to a folder's node, or starts it
stop           stops a folder's node
privileges     makes root act as the owner of a folder or data directory
exit_codes     the exit code for each error, and how a command reports a problem
streams        reads the standard input, and escapes what a terminal gets
words          splits the lines of `txn` into words
keys, txn      commands for keys, watches and transactions
bulk           `load` and `dump`, which import and export many keys
leases, lock   commands for leases, locks and elections
process_tree   stops the command run by `metastore lock`, even if `metastore` was killed
serve, ready   run a node, and check that it is ready
manual         generates the manual page
activity/      commands for jobs, queues and held locks
cluster/       commands for members, status, replicas, backups, the secret and tokens
doctor/        `metastore doctor`, which diagnoses problems
local/         `metastore local`, which runs a cluster on this machine
offline/       commands for the data directory of a stopped node
etcd/          commands that replace etcd
terminal/      how commands read their input and print their results
"""
