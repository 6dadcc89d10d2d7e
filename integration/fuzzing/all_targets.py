"""The list of all decoders that are fuzzed."""

from integration.fuzzing import client_targets, file_targets, http2_targets, peer_targets
from integration.fuzzing.targets import Target


def all_targets() -> dict[str, Target]:
    """Returns all targets by name, always in the same order."""
    files = (client_targets, peer_targets, file_targets, http2_targets)
    made = [target for file in files for target in file.targets()]
    return {target.name: target for target in made}
