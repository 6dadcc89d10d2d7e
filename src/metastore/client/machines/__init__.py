"""Replicated state machines: objects that have the same state in several processes.

machine      what the application writes: StateMachine; the encoding and the digest of its values
command_log  the commands and the saved state, as keys of the store
follower     passes each command to the object, in the same order everywhere, or stops
replicated   ReplicatedMachine, which lets many threads or tasks share a follower
"""
