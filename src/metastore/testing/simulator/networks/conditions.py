"""The properties of the simulated network, disks and processors during one run.

options.py draws these plain values from the seed. The nemesis changes them during the run. Times
are in seconds. Probabilities are per message, from 0.0 to 1.0.
"""

from dataclasses import dataclass


@dataclass(slots=True)
class NetworkConditions:
    """With `keeps_order`, messages arrive in order, as on one TCP connection. Without it, messages
    can overtake each other."""

    delay_s_min: float = 0.0002
    delay_s_max: float = 0.002
    loss: float = 0.0
    duplication: float = 0.0
    straggling: float = 0.0  # the probability that a message takes up to straggler_s longer
    straggler_s: float = 2.0
    keeps_order: bool = True
    snapshot_bytes_per_s: float = 50e6
    snapshot_loss: float = 0.0  # the probability that a whole transfer is lost


@dataclass(slots=True)
class ProcessorConditions:
    """How late a node notices that something has arrived, and how far its clock is off."""

    wake_s_max: float = 0.0005
    drift_max: float = 0.0  # 0.01: the clock is up to one per cent fast or slow
