"""A node inside another program: `with metastore.Node("data") as node: ...`.

node          the public class Node
runner        the interface of the two ways to run the node, and their errors
in_thread     runs the node in a thread of the program
in_process    runs the node in a child process, where a thread cannot do it
forks         takes the files and sockets of a node away from a forked child

The code of the node is imported when a Node is created, because other clients do not need it.
"""
