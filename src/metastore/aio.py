"""The module metastore.client.aio under the name `metastore.aio`."""

import sys

from metastore.client import aio
from metastore.client.aio import *  # noqa: F403  (for type checkers)

sys.modules[__name__] = aio
