"""A `dataclass` decorator for the internal classes of a node: quick to import and to construct.

The standard decorator compiles up to six methods for each class, which took a third of the start of
a node. Most of these methods are never called. This decorator compiles each one at its first use.

Only mypy checks `frozen`. If an object is frozen at run time, Python needs more than twice the time
to create it. Classes that users get must therefore use the standard decorator.
"""

import dataclasses
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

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


def _dataclass(*, frozen: bool = False, **options: bool) -> Callable[[type], type]:
    def decorate(cls: type) -> type:
        # Without a docstring, the standard decorator would compute one from the signature.
        cls.__doc__ = cls.__doc__ or cls.__name__
        cls = dataclasses.dataclass(cls, **_NO_METHODS, **options)
        for name in _OPTIONS.keys() - vars(cls).keys():
            is_wanted = frozen or name != "__hash__"
            setattr(cls, name, _Deferred(cls, name) if is_wanted else None)
        return cls

    return decorate


if TYPE_CHECKING:
    from dataclasses import dataclass as dataclass
else:
    dataclass = _dataclass
