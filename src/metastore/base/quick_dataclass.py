"""A `dataclass` decorator for the internal classes of a node: quick to import and to construct.

The standard decorator compiles up to six methods for each class, which took a third of the start of
a node. Most of these methods are never called. This decorator compiles each one at its first use.

Python needs more than twice the time to create a frozen object. So only mypy and the tests enforce
`frozen`, and a running node does not. Classes that users get must use the standard decorator.
"""

import dataclasses
from collections.abc import Callable
from typing import Any, TypeVar, dataclass_transform

enforces_frozen = False  # the tests set this before they import a node

_T = TypeVar("_T")
_NO_METHODS = {"init": False, "repr": False, "eq": False}
# For each method, the option with which the standard decorator creates it.
_OPTIONS = {"__init__": "init", "__repr__": "repr", "__eq__": "eq", "__hash__": "unsafe_hash"}


class _Deferred:
    """Stands in for a method of a dataclass, and replaces itself with the method at first use."""

    def __init__(self, cls: type, name: str) -> None:
        self._cls = cls
        self._name = name

    def __get__(self, instance: object, owner: type | None = None) -> Any:
        cls, name = self._cls, self._name
        # A subclass has the same fields, so its methods also fit the class itself.
        subclass = type(cls.__name__, (cls,), {"__doc__": cls.__doc__, "__slots__": ()})
        options = _NO_METHODS | {_OPTIONS[name]: True}
        method = vars(dataclasses.dataclass(subclass, **options))[name]
        setattr(cls, name, method)
        return method.__get__(instance, owner)


@dataclass_transform(field_specifiers=(dataclasses.field,))
def quick_dataclass(*, frozen: bool = False, **options: bool) -> Callable[[type[_T]], type[_T]]:
    if frozen and enforces_frozen:
        return dataclasses.dataclass(frozen=True, **options)

    def decorate(cls: type[_T]) -> type[_T]:
        # Without a docstring, the standard decorator would compute one from the signature.
        cls.__doc__ = cls.__doc__ or cls.__name__
        cls = dataclasses.dataclass(cls, **_NO_METHODS, **options)
        for name in _OPTIONS.keys() - vars(cls).keys():
            is_wanted = frozen or name != "__hash__"
            setattr(cls, name, _Deferred(cls, name) if is_wanted else None)
        return cls

    return decorate
