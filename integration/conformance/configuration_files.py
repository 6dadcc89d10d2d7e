"""Runs confchange files against the configuration changes of changes.py, without a Raft core."""

from integration.conformance.datadriven import Directive
from integration.conformance.sentences import REFUSALS
from integration.conformance.text import describe_members, describe_progress, parse_operations
from metastore.node.raft.changes import Changer, ChangeRefused
from metastore.node.raft.configuration import Configuration
from metastore.node.raft.model import NO_LIMIT
from metastore.node.raft.progress import Progress

INFLIGHT_COUNT_MAX = 10


class ConfigurationRunner:
    """Keeps the configuration and its progress from one directive of a file to the next."""

    def __init__(self) -> None:
        self._configuration = Configuration()
        self._progress: dict[int, Progress] = {}
        # Refused directives count too, because `next` in the files shows when a Progress was made.
        self._directives_run = 0

    def run(self, directive: Directive) -> str:
        """Returns the directive's actual output. Raises MalformedFile for invalid arguments."""
        changer = Changer(
            self._configuration, self._progress, self._directives_run, INFLIGHT_COUNT_MAX, NO_LIMIT
        )
        self._directives_run += 1
        changes = parse_operations(directive)
        try:
            if directive.command == "simple":
                result = changer.simple(changes)
            elif directive.command == "enter-joint":
                result = changer.enter_joint(directive.flag("autoleave"), changes)
            elif directive.command == "leave-joint":
                if changes:
                    raise directive.malformed("takes no changes")
                result = changer.leave_joint()
            else:
                return "unknown command"
        except ChangeRefused as refusal:
            return f"{REFUSALS[refusal.reason]}\n"
        self._configuration, self._progress = result
        lines = [describe_members(self._configuration)]
        lines += [
            f"{node_id}: {describe_progress(progress)}"
            for node_id, progress in sorted(self._progress.items())
        ]
        return "\n".join(lines)
