"""Checks that apply to all changes of the members: addresses, limits, and especially the voters.

planning.py calls these functions with a draft. Each check raises Refusal if the change is not
allowed. The message contains the next step for the operator. This module has no side effects.
"""

from collections.abc import Collection, Iterable

from metastore.node.member_record import MemberRecord
from metastore.node.membership.drafts import Draft, Refusal
from metastore.node.settings.values import MEMBERS_MAX
from metastore.transport.addresses import parse_connect_address
from metastore.transport.errors import BadAddress
from metastore.transport.protocol.member_ops import PRIORITY_MAX, WOULD_LOSE_QUORUM, Role
from metastore.transport.protocol.schema import Code
from metastore.transport.urls import names_address, split_urls


def check_addresses(node_id: int, addresses: Iterable[str]) -> None:
    """Raises Refusal if other nodes cannot connect to one of the addresses."""
    for address in addresses:
        try:
            is_wildcard, problem = parse_connect_address(address).is_wildcard, ""
        except BadAddress as error:
            is_wildcard, problem = False, str(error)
        if is_wildcard:
            problem = f"address {address!r}: an address for all interfaces cannot be connected to"
        if problem:
            raise Refusal(
                f"metastore: node {node_id}: {problem}; give one that the others reach it by",
                Code.INVALID_ARGUMENT,
            )


def check_client_urls(node_id: int, text: str) -> None:
    """Raises Refusal if etcd clients cannot parse the URLs. Does not check whether a server listens
    there."""
    try:
        split_urls(text)
    except BadAddress as error:
        raise Refusal(
            f"metastore: node {node_id}: {error}; correct etcd_advertise", Code.INVALID_ARGUMENT
        ) from None


def peer_urls_for(node_id: int, peer: str, *candidates: str) -> str:
    """Returns the first list of URLs that names the address `peer`, or "". So a member that moves
    loses its old URLs. Raises Refusal if etcd clients cannot parse the URLs."""
    try:
        return next((urls for urls in candidates if names_address(urls, peer)), "")
    except BadAddress as error:
        raise Refusal(f"metastore: node {node_id}: {error}", Code.INVALID_ARGUMENT) from None


def check_priority(priority: int) -> None:
    if not 0 <= priority <= PRIORITY_MAX:
        raise Refusal(
            f"metastore: {priority} is not a priority; take one from 0 to {PRIORITY_MAX}",
            Code.INVALID_ARGUMENT,
        )


def check_places(draft: Draft) -> None:
    """Raises Refusal if an address would be used twice, or if there would be too many members."""
    members = draft.members_after()
    if len(members) > MEMBERS_MAX:
        raise Refusal(
            f"metastore: a cluster has at most {MEMBERS_MAX} members; remove one first",
            Code.RESOURCE_EXHAUSTED,
        )
    for record in draft.put.values():
        if len(set(record.addresses)) < len(record.addresses):
            raise Refusal(
                f"metastore: node {record.node_id} has one address for two sockets; give each "
                "socket its own",
                Code.INVALID_ARGUMENT,
            )
        if record.node_id not in draft.believed:
            _check_addresses_of(record, members.values())


def _check_addresses_of(record: MemberRecord, members: Iterable[MemberRecord]) -> None:
    for other in members:
        if other.node_id == record.node_id:
            continue
        for address in record.addresses:
            if address in other.addresses:
                raise Refusal(
                    f"metastore: {address} is an address of node {other.node_id}; give node "
                    f"{record.node_id} another one, or update or remove node {other.node_id} first"
                )


def check_voters(draft: Draft, alive: Collection[int], *, is_forced: bool) -> None:
    """Raises Refusal if the cluster could not continue with the new voters.

    `alive` contains the ids of the running members. `is_forced` allows changes that are only risky.
    A change after which no cluster could work is always refused."""
    voters = frozenset(draft.voters)
    old_voters = frozenset(draft.membership.configuration.voters)
    if voters == old_voters:
        return
    if not voters:
        raise Refusal(
            "metastore: no voter would be left in the cluster; add another node and wait until it "
            "votes, or stop the nodes to end the cluster"
        )
    _check_witnesses(draft, voters, old_voters, is_forced=is_forced or draft.is_replacement)
    if is_forced:
        return
    # In a joint configuration, the old voters also need a quorum.
    for half in (old_voters, voters) if draft.is_joint else (voters,):
        missing = half.difference(alive)
        if len(half) - len(missing) < len(half) // 2 + 1:
            raise Refusal(_lost_quorum(half, missing), may_pass=True)


def _check_witnesses(
    draft: Draft, voters: frozenset[int], old_voters: frozenset[int], *, is_forced: bool
) -> None:
    members = draft.members_after().values()
    witnesses = voters & {m.node_id for m in members if m.role == Role.WITNESS}
    if witnesses == voters:
        raise Refusal(
            f"metastore: only witnesses would vote ({_id_list(voters)}), and they hold no data; "
            "add a voter first"
        )
    old_witnesses = {m.node_id for m in draft.membership.members if m.role == Role.WITNESS}
    excess, old_excess = (
        2 * len(witnesses) - len(voters),
        2 * len(old_witnesses & old_voters) - len(old_voters),
    )
    # A cluster can be bootstrapped with too many witnesses. Changes that do not make this worse are
    # allowed.
    if excess > max(0, old_excess) and not is_forced:
        raise Refusal(
            f"metastore: witnesses would be the majority ({_id_list(witnesses)} of the voters "
            f"{_id_list(voters)}), and what they acknowledge may be on one node alone; add a voter "
            "first, or repeat with --force"
        )


def _lost_quorum(voters: Collection[int], missing: Collection[int]) -> str:
    count = len(voters) - len(missing)
    answers = {0: "none answers", 1: "only 1 answers"}.get(count, f"only {count} answer")
    return (
        f"{WOULD_LOSE_QUORUM}: of the voters {_id_list(voters)} {answers}; missing: "
        f"{_id_list(missing)}. Start them first, or repeat with --force"
    )


def _id_list(ids: Iterable[int]) -> str:
    return ", ".join(map(str, sorted(ids)))
