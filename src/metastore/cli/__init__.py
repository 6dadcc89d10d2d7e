"""The `metastore` command. A subcommand is imported only when it is used.

main           the table of subcommands, and the handling of errors
options        the options before the name of a command
addresses      creates a client from options, variables or ./cluster.json
folder         the option --dir for a folder of `metastore.open`, and `stop`
exit_codes     the exit code of each error, and how a command reports a problem
keys, txn      commands for keys, watches and transactions
bulk           `load` and `dump` store and print many keys
leases, lock   commands for leases, locks and elections
process_tree   stops the command of `metastore lock`, even if `metastore` was killed
serve, ready   run a node, and check that it is ready
manual         creates the manual page
activity/      commands for jobs, queues and held locks
cluster/       commands for members, status, replicas, backups, the secret and tokens
doctor/        `metastore doctor` finds problems
local/         `metastore local`: a cluster on this machine
offline/       commands for the data directory of a stopped node
etcd/          commands that replace etcd
terminal/      how commands read their input and print their results
"""
