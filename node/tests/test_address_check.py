"""A node stops after a change of its address, but only if a restart makes it reachable."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest

from metastore.node import address_check
from metastore.node.address_check import AddressChanged, AddressCheck
from metastore.node.exit_codes import NodeExitCode, describe
from metastore.node.settings import this_machine
from metastore.node.settings.sources import from_flags
from metastore.testing.waiting import eventually

OLD, NEW, OTHER = "10.0.0.1", "10.0.0.2", "10.0.0.9"


class Machine:
    """Has the IP addresses `own`. The name b resolves to `named`."""

    def __init__(self) -> None:
        self.own: Sequence[str] = [OLD]
        self.named: Sequence[str] = [OLD]


@pytest.fixture
def machine(monkeypatch: pytest.MonkeyPatch) -> Machine:
    one = Machine()
    monkeypatch.setattr(this_machine, "resolve", lambda h: [*one.named] if h == "b" else [h])
    monkeypatch.setattr(this_machine, "_can_listen", lambda ip: ip in (*one.own, "127.0.1.1"))
    monkeypatch.setattr(this_machine, "_source", lambda ip, port: next(iter(one.own), ""))
    return one


def check_of(**flags: Any) -> AddressCheck:
    return AddressCheck(from_flags({"data_dir": Path("data"), "insecure": True, **flags}, {}))


@pytest.mark.parametrize(
    ("own", "named", "stops"),
    [
        ([OLD], [OLD], False),
        ([NEW], [NEW], True),
        ([OLD, NEW], [NEW], True),
        ([NEW], [OTHER], True),  # behind NAT now, so the node must listen on all interfaces
        ([OLD, NEW], [NEW, OLD], False),
        ([OLD], [], False),  # DNS is down
        ([OLD], ["127.0.1.1"], False),
        ([OLD, "fd00::1"], ["fd00::1"], False),  # only the lookup of IPv4 addresses fails
        ([], [OLD], False),  # the network is down
        ([OLD], [OTHER], False),  # another machine has the name
    ],
)
def test_a_node_with_a_name_follows_the_address_of_that_name(
    machine: Machine, own: list[str], named: list[str], stops: bool
) -> None:
    check = check_of(members="b")
    machine.own, machine.named = own, named
    assert any(check.changes()) == stops


def test_only_a_steady_change_stops_the_node(machine: Machine) -> None:
    check = check_of(members="b")
    machine.own = [OLD, NEW]
    almost = [NEW] * (address_check.STEADY_CHECKS - 1)
    for ip in (*almost, OLD, *almost):
        machine.named = [ip]
        check.look()
        check.check()
    check.look()
    with pytest.raises(AddressChanged):
        check.check()


@pytest.mark.parametrize("given", ["address", "listen", "members"])
def test_a_node_with_a_given_ip_address_waits_for_its_return(machine: Machine, given: str) -> None:
    check = check_of(join=OTHER, **{given: OLD})
    machine.own = [NEW]
    assert not any(check.changes())


def test_a_node_that_joined_with_its_ip_address_stops_with_the_code_for_a_restart(
    machine: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    def failure() -> AddressChanged | None:
        try:
            check.check()
        except AddressChanged as error:
            return error
        return None

    monkeypatch.setattr(address_check, "CHECK_S", 0.01)
    with check_of(join=OTHER) as check:
        machine.own = []
        assert not any(check.changes())
        machine.own = [NEW]
        error = eventually("the change is noticed", failure)
    assert error is not None
    code, text = describe(error)
    assert code is NodeExitCode.NETWORK
    assert f"from {OLD} to {NEW}" in text
