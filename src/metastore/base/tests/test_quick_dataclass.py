"""The quick decorator gives the same methods as the standard one, at their first use."""

from dataclasses import FrozenInstanceError, field, replace

import pytest

from metastore.base.quick_dataclass import quick_dataclass
from metastore.node.raft.model import HardState


def test_a_frozen_class_of_the_node_cannot_be_changed_in_a_test() -> None:
    with pytest.raises(FrozenInstanceError):
        HardState().commit_index = 9  # type: ignore[misc]


def test_a_class_and_its_subclass_each_get_their_own_methods(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("metastore.base.quick_dataclass.enforces_frozen", False)

    @quick_dataclass(frozen=True, slots=True, kw_only=True)
    class Base:
        term: int = 0

    @quick_dataclass(frozen=True, slots=True, kw_only=True)
    class Vote(Base):
        secret: tuple[int, ...] = field(default_factory=tuple, repr=False)

    assert Base(term=1) == Base(term=1) != Base()
    vote = Vote(term=1, secret=(7,))
    assert replace(vote, secret=()) == Vote(term=1) != vote
    assert len({vote, Vote(term=1, secret=(7,)), Vote()}) == 2
    assert repr(vote).endswith("Vote(term=1)")
    assert not hasattr(vote, "__dict__")


def test_a_class_keeps_its_own_methods_and_has_no_hash_unless_it_is_frozen() -> None:
    @quick_dataclass(slots=True)
    class Counter:
        count: int

        def __repr__(self) -> str:
            return "own"

    assert repr(Counter(1)) == "own"
    with pytest.raises(TypeError, match="unhashable"):
        hash(Counter(1))
