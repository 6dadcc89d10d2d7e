"""`metastore recover` continues with one node after the loss of a majority."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import click

from metastore.cli.exit_codes import ExitCode, fail
from metastore.cli.folder import refuse_folder
from metastore.cli.offline.audit import record_action
from metastore.cli.options import TrustedPath, global_options
from metastore.cli.privileges import as_owner_of_data_directory
from metastore.cli.stop import as_owner_of_stopped_folder
from metastore.cli.streams import echo
from metastore.cli.terminal.printing import progress_bar
from metastore.offline import liveness
from metastore.offline.directory import DATA_ERRORS, OPEN_ERRORS
from metastore.offline.recover import (
    RecoveryPlan,
    RecoveryRefused,
    RecoveryUnfinished,
    open_recovery,
)


@click.command(
    epilog="Exit codes: 0 recovered; 1 refused, not confirmed or failed (the last line says "
    "whether the node was recovered anyway); 3 a node is using the directory, it is not a "
    "data directory, or its engine is not installed. See "
    "docs/operations/runbooks/lost-quorum.md."
)
@click.argument("data_dir", type=TrustedPath(exists=True, file_okay=False, path_type=Path))
@click.option(
    "--node-id",
    required=True,
    type=click.IntRange(min=1),
    metavar="ID",
    help="The ID of the node that owns the directory.",
)
@click.option(
    "--force",
    is_flag=True,
    help="Recover even if other members respond, or if this node is a learner or has recorded "
    "its removal.",
)
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@click.pass_context
def recover(ctx: click.Context, data_dir: Path, node_id: int, force: bool, yes: bool) -> None:
    """Make the node in DATA_DIR the only member of its cluster. This is the last resort when a
    majority of the disks is lost.

    \b
    metastore recover /var/lib/metastore --node-id 2

    Writes that are not on this disk are lost. All other members are removed permanently.
    Afterwards, start the node and add new members.
    """
    refuse_folder(ctx, data_dir)
    with _as_owner(global_options(ctx).folder, data_dir) as inside:
        try:
            with (
                progress_bar() as show,
                open_recovery(inside, node_id, show, is_forced=force) as recovery,
            ):
                with show.hidden():
                    _confirm_plan(recovery.plan, force=force, yes=yes)
                done = recovery.carry_out()
        except RecoveryUnfinished as error:
            fail(error)
        except OPEN_ERRORS as error:
            fail(f"nothing was changed: {error}", ExitCode.UNAVAILABLE)
        except (*DATA_ERRORS, RecoveryRefused) as error:
            fail(f"nothing was changed: {error}")
        record_action(inside, "recover")
        echo(
            f"{data_dir}: node {node_id} is the only member, {done.key_count} keys, revision "
            f"{done.revision}; the previous contents are in {data_dir / done.kept.name}"
        )


@contextmanager
def _as_owner(folder: Path | None, data_dir: Path) -> Iterator[Path]:
    """Yields the path to use for the data directory. Keeps the node of a --dir folder stopped."""
    if folder is None:
        with as_owner_of_data_directory(data_dir) as place:
            yield place.inside
    else:
        data_dir = data_dir.absolute()
        with as_owner_of_stopped_folder(folder) as place:
            yield place.path(data_dir)


def _confirm_plan(plan: RecoveryPlan, *, force: bool, yes: bool) -> None:
    """Prints the plan, and asks whether to carry it out. Raises RecoveryRefused."""
    for sentence in plan.sentences():
        echo(sentence)
    running = _running_members(plan)
    if running and not force:
        raise RecoveryRefused(
            f"other nodes are still running ({', '.join(map(str, running))}); recovering "
            "now could cause a split brain. Stop them first, or use --force"
        )
    if not yes and not _is_confirmed():
        raise RecoveryRefused("not confirmed")


def _running_members(plan: RecoveryPlan) -> list[int]:
    """Prints how each of the other members answers. Returns the node ids of members with which the
    cluster may still run."""
    replies = liveness.ask(plan.others, plan.identity.cluster_id, liveness.TIMEOUT_S)
    for node_id, address, sign in replies:
        echo(f"node {node_id} ({address}) {sign.value}")
    return liveness.still_running(replies, len(plan.before.voter_ids))


def _is_confirmed() -> bool:
    try:
        return click.confirm("Continue?")
    except click.Abort:  # Ctrl-C, or end of file on standard input
        return False
