"""Watches: deliver every change of a key or a range once and in order.

watch          the object that a program reads
watch_state    the position of one watch, and the events that have arrived
watch_manager  moves a watch to another node if its node fails
"""
