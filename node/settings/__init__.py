"""The settings of a node.

schema        declares all settings; gateway.py has those for the etcd gateway
sources       reads the values from a file, from variables and from flags
values        parses single values
checks        checks that the values fit together, and finds this node in the members
this_machine  the names, addresses and routes of this machine
routed_host   stores the address that a joining node has chosen
"""
