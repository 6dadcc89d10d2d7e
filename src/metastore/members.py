"""The module metastore.client.members under the name `metastore.members`."""

import sys

from metastore.client import members
from metastore.client.members import *  # noqa: F403  (for type checkers)

sys.modules[__name__] = members
