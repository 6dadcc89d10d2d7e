"""`python -m metastore.testing.histories FILE`: checks a saved history and prints the verdict.

The exit code is 0 if a correct store could have produced the history. The exit code is 1 if not, or
if this could not be decided. The exit code is 2 if the file is not a history.
"""

import sys

import click

from metastore.testing.histories.checking import check
from metastore.testing.histories.encoding import BadHistory, load
from metastore.testing.histories.leases import LeaseBounds
from metastore.testing.histories.search.linearizability import STEPS_MAX


@click.command(context_settings={"help_option_names": ["-h", "--help"]})
@click.argument("file", type=click.Path(exists=True, dir_okay=False))
@click.option(
    "--steps",
    default=STEPS_MAX,
    show_default=True,
    type=click.IntRange(min=1),
    help="Search steps for each group of keys; beyond them it is undecided.",
)
@click.option(
    "--lease-early", default=0.0, show_default=True, help="Seconds a lease may end too early."
)
@click.option(
    "--lease-late",
    default=float("inf"),
    help="Seconds a lease may outlive its TTL.  [default: any]",
)
@click.option("--quiet", is_flag=True, help="No progress on standard error.")
def main(file: str, steps: int, lease_early: float, lease_late: float, quiet: bool) -> None:
    """Check what clients of a store saw: FILE is a history, as lines of JSON.

    Prints the verdict, and for each violation the operations that cannot be explained. Leaves with
    0 if all can be, with 1 if not (or if that could not be decided), with 2 if FILE is no history.
    """
    try:
        history = load(file)
    except (BadHistory, OSError, UnicodeDecodeError) as error:
        raise click.UsageError(str(error)) from error
    if history.note:
        click.echo(f"note: {history.note}")
    verdict = check(
        history,
        steps_max=steps,
        lease_bounds=LeaseBounds(lease_early, lease_late),
        on_part=None if quiet or not sys.stderr.isatty() else _show_progress,
    )
    click.echo(str(verdict))
    sys.exit(0 if verdict.is_ok else 1)


def _show_progress(done: int, parts: int) -> None:
    end = "\n" if done == parts else ""
    click.echo(f"\r{done} of {parts} groups of keys are checked{end}", err=True, nl=False)


if __name__ == "__main__":
    main(prog_name="python -m metastore.testing.histories")
