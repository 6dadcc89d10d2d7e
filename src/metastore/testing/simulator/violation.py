"""The error that every checker of the simulator raises. Imports nothing, so that all checkers can
import this module.
"""


class Violation(BaseException):
    """Raised when the cluster breaks a rule, and ends the run. Inherits from BaseException, because
    no part of a node may catch it."""
