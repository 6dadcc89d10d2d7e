"""The commands that show what the processes of programs run and hold.

jobs     `metastore jobs`: the jobs, their results, and the actions on one
queues   `metastore queues`: the queues, and the actions on dead letters
locks    `metastore locks`
listing  what these commands share: finds a name, and prints times, rows and findings
"""
