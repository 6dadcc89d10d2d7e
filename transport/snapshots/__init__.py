"""Sends snapshot files between nodes.

snapshot_frames    the frames of a transfer
snapshot_sender    sends a file, in its own thread
snapshot_receiver  receives files, and prepares them for the store
partial_file       a file while it is received, so that a transfer can be resumed
"""
