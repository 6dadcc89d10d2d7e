"""The client's loggers, which never raise an exception.

Filters and handlers belong to the application. Some of them fail outside of a web request, and that
must not kill the thread that renews leases or runs jobs.
"""

import logging
from contextlib import suppress
from typing import Any


class SafeLogger(logging.LoggerAdapter[logging.Logger]):
    def __init__(self, name: str) -> None:
        super().__init__(logging.getLogger(name))

    def log(self, level: int, msg: object, *args: object, **options: Any) -> None:
        try:
            self.logger.log(level, msg, *args, stacklevel=2, **options)
        except Exception as error:
            with suppress(Exception):
                text = f"{msg} (the application's logging failed: %r)"
                # Outside of the application's logging, and with the exception of the original
                # record.
                stderr = logging.Logger(self.logger.name)
                stderr.log(level, text, *args, error, **options)


LOG = SafeLogger("metastore.client")
