"""The module metastore.client.ops under the name `metastore.ops`."""

import sys

from metastore.client import ops
from metastore.client.ops import *  # noqa: F403  (for type checkers)

sys.modules[__name__] = ops
