"""The package `metastore` itself: `from metastore import Client`.

This package exports the names of metastore.client and the version. The files aio.py, members.py and
ops.py make the modules of metastore.client available as `metastore.aio` and so on. A name is loaded
on its first use, because every `import metastore.node` also runs this module, and a node does not
need the client.
"""

from importlib import import_module
from importlib.util import find_spec
from typing import TYPE_CHECKING, Any

if find_spec("fcntl") is None:
    raise ImportError(
        "MetaStore needs Linux or macOS, so on Windows, run it in WSL (`wsl --install`)."
    )

__version__ = "0.1.0"  # as in pyproject.toml; importlib.metadata would slow down every start

_CLIENT_MODULES = ("aio", "members", "ops")  # the files beside this one

if TYPE_CHECKING:
    from metastore.client import *  # noqa: F403

if not TYPE_CHECKING:  # a type checker would take every misspelled name for one that exists

    def __getattr__(name: str) -> Any:
        if name in _CLIENT_MODULES:
            return import_module(f"{__name__}.{name}")
        # `from metastore import node` asks for the attribute first, and imports the package then.
        if name == "__all__" or not (name.startswith("__") or find_spec(f"{__name__}.{name}")):
            client = import_module("metastore.client")
            if name == "__all__":
                return ["__version__", *client.__all__]
            if name in client.__all__:
                return getattr(client, name)
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")

    def __dir__() -> list[str]:
        return sorted({*globals(), *__getattr__("__all__")})
