"""The transport's exceptions, with what must be done about each.

BadAddress   (also ValueError)  fix the setting
SecretFileInvalid               fix the file; the node must not start
UrlInvalid   (also ValueError)  fix the URL
ListenFailed                      free the port or fix the setting; the node must not start
Malformed                       count it, reply with an error if possible, and continue
InvariantViolated               a bug in MetaStore: stop the process
"""


class BadAddress(ValueError):
    """Raised if a string is not a valid address. The message contains the string and the reason."""


class SecretFileInvalid(Exception):
    """The secret file `path` cannot be used. `reason` never contains text from the file."""

    def __init__(self, path: object, reason: str) -> None:
        super().__init__(f"secret file {path}: {reason}")
        self.path = str(path)
        self.reason = reason


class UrlInvalid(ValueError):
    """Raised if a string is not a valid URL of a cluster. The message never contains the string."""


class ListenFailed(Exception):
    """A socket cannot listen on `address`. `reason` comes from the operating system."""

    def __init__(self, address: str, reason: str) -> None:
        super().__init__(f"cannot listen on {address}: {reason}")
        self.address = address
        self.reason = reason


class Malformed(Exception):
    """Received bytes break the protocol.

    `request_id` is 0 if it could not be read. `code` is the error code for the reply."""

    def __init__(self, reason: str, request_id: int = 0, code: str = "invalid") -> None:
        super().__init__(reason)
        self.reason = reason
        self.request_id = request_id
        self.code = code


class InvariantViolated(Exception):
    """MetaStore's own code broke an invariant. Callers must not catch this and continue."""


def invariant(condition: bool, message: str) -> None:
    """Raises InvariantViolated if the condition is false, even under `python -O`."""
    if not condition:
        raise InvariantViolated(message)
