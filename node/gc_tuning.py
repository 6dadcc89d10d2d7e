"""Excludes the state of a node from Python's garbage collector.

opening.py uses this module around the start. system_environment.py uses this module when a snapshot
was saved or has replaced the state, and during a large delete. Reference counting frees nearly all
objects of a node, and the collector only finds reference cycles. A full collection examines the
dict of all keys, and all threads must wait. With a million keys, a full collection took 140 to
260 ms, which is longer than a heartbeat interval. After the keys were excluded, it took no
measurable time.
"""

import gc


def disable_while_loading() -> None:
    """Disables the collector until freeze_and_enable is called.

    A state that is being loaded contains no garbage. The collector would examine it again each
    time it has grown by a quarter."""
    gc.disable()


def freeze_and_enable() -> None:
    """Excludes all existing objects from the collector, and enables the collector for new objects.

    Reference counting still frees the excluded objects. The call itself takes almost no time."""
    gc.freeze()
    gc.enable()


def freeze_long_lived() -> None:
    """Excludes the long-lived objects of a running node. Must be called after every snapshot.

    Objects that survive two collections usually exist for a long time. Nearly all of them are
    versions of keys. Without this function, each full collection would examine all objects created
    since the start, which slows writes down and stalls the loop of a large node. If an excluded
    reference cycle becomes garbage later, the cycle is never freed. Code that ends a long-lived
    object, such as a watch, must therefore break its cycles."""
    gc.collect(1)
    gc.freeze()
