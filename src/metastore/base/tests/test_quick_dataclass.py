"""The quick decorator gives the same methods as the standard one, at their first use."""

from dataclasses import field, replace

import pytest

from metastore.base.quick_dataclass import dataclass


def test_a_class_and_its_subclass_each_get_their_own_methods() -> None:
    @dataclass(frozen=True, slots=True, kw_only=True)
    class Base:
        term: int = 0

    @dataclass(frozen=True, slots=True, kw_only=True)
    class Vote(Base):
        secret: tuple[int, ...] = field(default_factory=tuple, repr=False)

    assert Base(term=1) == Base(term=1) != Base()
    vote = Vote(term=1, secret=(7,))
    assert replace(vote, secret=()) == Vote(term=1) != vote
    assert len({vote, Vote(term=1, secret=(7,)), Vote()}) == 2
    assert repr(vote).endswith("Vote(term=1)")
    assert not hasattr(vote, "__dict__")


def test_a_class_keeps_its_own_methods_and_has_no_hash_unless_it_is_frozen() -> None:
    @dataclass(slots=True)
    class Counter:
        count: int

        def __repr__(self) -> str:
            return "own"

    assert repr(Counter(1)) == "own"
    with pytest.raises(TypeError, match="unhashable"):
        hash(Counter(1))
