"""Django support: the app for INSTALLED_APPS. testing/django.py has the test runner.

tasks       a backend for `django.tasks`
asgi        runs the tasks in an ASGI server, and stops them at its shutdown
management  the command `run_tasks`
"""

import sys
from typing import Any

try:
    from django.apps import AppConfig
    from django.utils.module_loading import import_string
except ModuleNotFoundError as error:
    raise ImportError("this module requires Django: pip install django") from error


class MetastoreConfig(AppConfig):  # type: ignore[misc]
    """Redirects `manage.py test` to a temporary store, and adds `manage.py run_tasks`.

    This app must come first in INSTALLED_APPS, because Django imports the models before it starts
    the test runner, and they may open the store.
    """

    name = __name__
    label = "metastore"

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        if sys.argv[1:2] == ["test"]:
            import_string("metastore.testing.django.redirect")()
