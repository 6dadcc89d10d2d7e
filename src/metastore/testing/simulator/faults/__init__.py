"""The faults of a run, and how the cluster recovers.

nemesis        draws the faults from the seed, and repairs them
node_faults    the effect of each kind of fault
member_faults  membership changes as faults
bootstraps      a node whose log comes from another bootstrap of the cluster
fault_targets  chooses the nodes for a fault
recovery       checks that the cluster works again after the faults
"""
