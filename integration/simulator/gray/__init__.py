"""Gray runs: parts are slow or half broken, and the checks apply while the faults last.

run       one run: a few incidents, each of which is observed and then repaired
options   the ingredients of a run, drawn from its seed
faults    the gray faults, and the ordinary ones that join them
links     links that are narrow or lose large messages
damage    derives from the faults what the cluster must still do
clients   a steady writer that holds a lock, and its rival
"""
