"""`metastore recover` makes a stopped node the only member of a cluster that has lost its quorum.

The offline tools of the node are imported only when the command runs.
"""

from pathlib import Path
from typing import Any

import click

from metastore.cli.exit_codes import ExitCode, fail
from metastore.cli.terminal.printing import progress_bar


@click.command(
    epilog="Exit codes: 0 recovered; 1 refused, not confirmed or failed (the last line says "
    "whether the node is recovered nevertheless); 3 a node uses the directory, it is no "
    "data directory, or its engine is not installed. See docs/operations/runbooks/lost-quorum.md."
)
@click.argument("data_dir", type=click.Path(exists=True, file_okay=False, path_type=Path))
@click.option(
    "--node-id",
    required=True,
    type=click.IntRange(min=1),
    metavar="ID",
    help="The node to which the directory belongs.",
)
@click.option(
    "--force",
    is_flag=True,
    help="Recover even if other members answer or if this node is a learner.",
)
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@click.pass_context
def recover(ctx: click.Context, data_dir: Path, node_id: int, force: bool, yes: bool) -> None:
    """Make the node of DATA_DIR the only member of its cluster. This is the last resort when a
    majority of the disks is lost.

    \b
    metastore recover /var/lib/metastore --node-id 2

    Writes that are not on this disk are lost. All other members are removed permanently.
    Afterwards, start the node and add new members.
    """
    from metastore.node.offline.directory import BAD, NOT_READ
    from metastore.node.offline.recover import RecoveryRefused, RecoveryUnfinished, open_recovery

    try:
        with (
            progress_bar() as show,
            open_recovery(data_dir, node_id, show, is_forced=force) as recovery,
        ):
            for sentence in recovery.plan.sentences():
                click.echo(sentence)
            running = _running_members(recovery.plan)
            if running and not force:
                raise RecoveryRefused(
                    f"still running: node {', '.join(map(str, running))}; two clusters with the "
                    "same id would diverge. Stop them first, or repeat with --force"
                )
            if not yes and not _is_confirmed():
                raise RecoveryRefused("not confirmed")
            done = recovery.carry_out()
    except RecoveryUnfinished as error:
        fail(error)
    except NOT_READ as error:
        fail(f"nothing was changed: {error}", ExitCode.UNAVAILABLE)
    except (*BAD, RecoveryRefused) as error:
        fail(f"nothing was changed: {error}")
    click.echo(
        f"{data_dir}: node {node_id} is the only member, {done.key_count} keys, revision "
        f"{done.revision}; the directory as it was: {done.kept}"
    )


def _running_members(plan: Any) -> list[int]:
    """Prints how each of the other members answers. Returns the node ids of members with which the
    cluster may still run."""
    from metastore.node.offline import liveness

    answers = liveness.ask(plan.others, plan.identity.cluster_id, liveness.TIMEOUT_S)
    for node_id, address, sign in answers:
        click.echo(f"node {node_id} ({address}) {sign.value}")
    return liveness.still_running(answers, len(plan.before.voter_ids))


def _is_confirmed() -> bool:
    try:
        return click.confirm("Continue?")
    except click.Abort:  # interrupted, or there is no terminal for the question
        return False
