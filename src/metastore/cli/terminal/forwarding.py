"""Commands that pass their arguments on to a node or a gateway, which has its own options."""

from collections.abc import Callable, Iterable
from typing import Any, TypeAlias

import click
from click.shell_completion import CompletionItem

Flags: TypeAlias = Callable[[], Iterable[tuple[str, str]]]
"""Returns the options of the other program, each with its help text."""

FORWARDED = {
    "ignore_unknown_options": True,
    "allow_extra_args": True,
    "help_option_names": [],
}


class ForwardingCommand(click.Command):
    """A command that the shell completes with the options of the program behind it."""

    def __init__(self, *arguments: Any, flags: Flags, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self.flags = flags

    def shell_complete(self, ctx: click.Context, incomplete: str) -> list[CompletionItem]:
        found = super().shell_complete(ctx, incomplete)
        if incomplete.startswith("-"):
            items = (CompletionItem(name, help=text) for name, text in self.flags())
            found += [item for item in items if item.value.startswith(incomplete)]
        return found


def _complete_file(_: click.Context, __: click.Parameter, incomplete: str) -> list[CompletionItem]:
    return [CompletionItem(incomplete, type="file")]


def forwarded_argument(metavar: str = "") -> Callable[[Any], Any]:
    """Declares `arguments`, which takes all arguments that the command does not know. The shell
    completes the values of options with file names."""
    return click.argument(
        "arguments",
        metavar=metavar,
        nargs=-1,
        type=click.UNPROCESSED,
        shell_complete=_complete_file,
    )
