"""The events of watches.

delivery        decides which events each watch gets next
watched_ranges  finds the watched ranges that contain a key
frames          cuts the events of a watch into frames
"""
