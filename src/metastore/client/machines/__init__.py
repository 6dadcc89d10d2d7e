"""Replicated state machines: objects of the program that have the same state in several processes.

machine      what the program writes: StateMachine; the encoding and the digest of its values
command_log  the commands and the saved state, as keys of the store
follower     passes each command to the object, in the same order everywhere, or stops
replicated   ReplicatedMachine and its twin, which let many threads or tasks share a follower
"""
