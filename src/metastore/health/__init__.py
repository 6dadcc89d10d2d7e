"""Evaluates the health of a cluster. Every command, page and metric reports the same findings.

findings    one finding, and the thresholds that `metastore doctor` shares with the rules
statuses    the statuses of the nodes, in the form that the rules need
space       the texts and comparisons for the quota and the memory
capacities  the same for the other limits that fill up, such as the connections
rules       the list of all rules
releases    whether this release could take over from a newer node
verdict     applies the rules to a cluster, or to one node for its probes
"""
