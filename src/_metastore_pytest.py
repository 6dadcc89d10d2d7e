"""The entry point for pytest, which loads `metastore.testing.plugin` if it can be imported.

pytest imports this module in every project of the environment, and does not start if the import
fails. The module is outside the package because `import metastore` raises an error on Windows, and
because a project may have its own module named `metastore`.
"""

from importlib.machinery import PathFinder
from importlib.util import find_spec


def _has_plugin() -> bool:
    """Looks for the plugin without importing anything, because the package may not be ours."""
    spec = find_spec("metastore")
    for name in ("testing", "plugin"):
        spec = spec and PathFinder.find_spec(name, spec.submodule_search_locations or [])
    return spec is not None


pytest_plugins = ["metastore.testing.plugin"] if find_spec("fcntl") and _has_plugin() else []
