"""The settings of a node.

    schema        declares all settings; declaration.py contains the function for one setting
    sources       reads the values from a file, from variables and from flags
    values        parses single values
    checks        checks that the values fit together, and fills in defaults
    placement     finds this node in the members, and chooses its addresses
    this_machine  the names, addresses and routes of this machine

comparison.py, metrics.py and gateway.py contain the parts of the schema for comparisons, for the
metrics and for the gateway.
"""
