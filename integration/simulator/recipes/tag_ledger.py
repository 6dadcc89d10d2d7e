"""Checks the rules of groups and unique names at the end of a run, from what ledger.py recorded."""

from collections.abc import Mapping, Sequence
from itertools import combinations, pairwise
from typing import NamedTuple

from integration.simulator.recipes.ledger import CLOCK_RESOLUTION_S, Ledger, Sending
from integration.simulator.simulation import Violation


class _Claim(NamedTuple):
    token: int
    message_id: int


def check_groups(ledger: Ledger) -> None:
    """IDs grow in the order of sending, and tokens in the order of the claims."""
    groups: dict[str, list[_Claim]] = {}
    for attempts in ledger.attempts.values():
        for one in attempts:
            if one.group is not None:
                groups.setdefault(one.group, []).append(_Claim(one.fencing_token, one.message_id))
    for group, claims in groups.items():
        for earlier, later in pairwise(sorted(claims)):
            if later.message_id < earlier.message_id or later.token == earlier.token:
                raise Violation(f"the group {group} is out of order: {earlier}, then {later}")


def check_names(ledger: Ledger) -> None:
    stored = {one.message_id: one for one in ledger.sendings if not one.is_duplicate}
    _check_no_duplicate_was_stored(ledger, sorted(stored.values()))
    _check_no_change_was_lost(ledger, stored)


def _check_no_duplicate_was_stored(ledger: Ledger, stored: Sequence[Sending]) -> None:
    """A message is known to wait during its delay, unless it is cancelled."""
    for earlier, later in combinations(stored, 2):
        waits_s = 0 if earlier.text in ledger.cancellations else earlier.delay_s
        blocks_s = max(earlier.window_s, waits_s) - CLOCK_RESOLUTION_S
        if earlier.name == later.name and later.answered_at < earlier.sent_at + blocks_s:
            raise Violation(f"a duplicate was stored: {earlier}, then {later}")


def _check_no_change_was_lost(ledger: Ledger, stored: Mapping[int, Sending]) -> None:
    """Outside a window, the run that finishes the earlier message must begin after the put."""
    for put in ledger.sendings:
        if not put.is_duplicate or (earlier := stored.get(put.message_id)) is None:
            continue
        window_end = earlier.answered_at + earlier.window_s + CLOCK_RESOLUTION_S
        if earlier.window_s and put.sent_at < window_end:
            continue
        for attempt in ledger.attempts[earlier.text]:
            is_done = attempt.ending == "done" and attempt.is_confirmed
            if is_done and attempt.fencing_token <= put.revision:
                raise Violation(f"a put was lost as a duplicate: {put}, after {attempt}")
