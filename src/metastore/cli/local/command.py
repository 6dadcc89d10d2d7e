"""The command `metastore local`, which also runs as scripts/launch_local_cluster.py."""

import shlex
import shutil
from collections.abc import Sequence
from pathlib import Path

import click

from metastore.cli.exit_codes import ExitCode, fail
from metastore.cli.local import folders, processes
from metastore.cli.local.layout import NODES_MAX, ClusterLayout, LayoutFailed
from metastore.cli.local.session import (
    Interrupted,
    LaunchFailed,
    Session,
    ignore_signals,
    interrupt_on_signals,
    start_command,
    tool,
)
from metastore.transport.errors import SecretFileInvalid


@click.command()
@click.option(
    "--nodes",
    type=click.IntRange(1, NODES_MAX),
    metavar="N",
    help="The number of nodes.  [default: 3]",
)
@click.option(
    "--engine", type=click.Choice(["memory", "rocksdb"]), help="The engine.  [default: memory]"
)
@click.option(
    "--data-dir",
    type=click.Path(path_type=Path, resolve_path=True),
    metavar="DIR",
    help="A folder that keeps the data. If it contains a cluster, that one is started again.  "
    "[default: a temporary folder, which is deleted at the end]",
)
@click.option(
    "--base-port",
    type=int,
    metavar="P",
    help="The first port. Each node needs 4 ports.  [default: free ports]",
)
@click.option("--secret", is_flag=True, help="Encrypt all connections. Creates DIR/secret.")
@click.option("--etcd", is_flag=True, help="Give every node a gateway for clients of etcd.")
@click.option("--detach", is_flag=True, help="Return when there is a leader; see --stop.")
@click.option("--stop", is_flag=True, help="Stop a cluster that was started with --detach.")
@click.option(
    "--start",
    type=int,
    metavar="NODE_ID",
    help="Start one node of a running cluster again, for example after you have killed it.",
)
def local(
    *,
    nodes: int | None,
    engine: str | None,
    data_dir: Path | None,
    base_port: int | None,
    secret: bool,
    etcd: bool,
    detach: bool,
    stop: bool,
    start: int | None,
) -> None:
    """Start a cluster on this machine, for development and tests. It runs until Ctrl-C.

    \b
    metastore local
    metastore local --data-dir ./cluster --detach
    metastore local --data-dir ./cluster --stop

    DIR/cluster.json contains all addresses and paths. Exits with 1 if the cluster does not start.
    """
    if detach + stop + (start is not None) > 1:
        raise click.UsageError("use only one of --detach, --stop and --start")
    try:
        if stop:
            _stop_detached(*folders.find_detached(data_dir))
        elif start is not None:
            _start_one(Session(*folders.find_detached(data_dir)), start)
        else:
            directory = data_dir or folders.temporary()
            layout = folders.prepare(
                directory, nodes, engine, base_port, with_secret=secret, with_etcd=etcd
            )
            _launch(Session(directory, layout), keep=data_dir is not None, detach=detach)
    except (LayoutFailed, SecretFileInvalid) as failure:
        fail(failure, ExitCode.USAGE)
    except LaunchFailed as failure:
        fail(failure)


def _launch(session: Session, *, keep: bool, detach: bool) -> None:
    directory = session.directory
    interrupt_on_signals()
    is_detached = must_delete = False
    try:
        click.echo(f"Starting {len(session.layout.nodes)} nodes in {directory} ...")
        session.start(session.layout.nodes)
        table = session.wait_until_served()
        is_detached = detach
        click.echo(f"\n{table}\n\n{_next_steps(directory, session.layout)}")
        if detach:
            click.echo(f"\nStart a killed node again: {start_command(directory, 'NODE_ID')}")
            click.echo(f"Stop the cluster: {tool()} local --data-dir {directory} --stop")
            return
        data = "keeps the data" if keep else "deletes the data; --data-dir DIR keeps it"
        click.echo(f"\nCtrl-C stops everything and {data}.")
        session.watch()
        fail("no node is left")
    except Interrupted:
        is_detached, must_delete = False, not keep
        click.echo("\nStopping ...")
    except LaunchFailed as failure:
        fail(f"{failure}\nThe files stay in {directory}")
    finally:
        # With `--detach | head -3`, the reader of the output has gone, but the cluster must run.
        if not is_detached:
            ignore_signals()
            _report_killed(session.stop())
        if must_delete:
            shutil.rmtree(directory, ignore_errors=True)


def _stop_detached(directory: Path, layout: ClusterLayout) -> None:
    running = [node for node in layout.nodes if processes.is_running(node)]
    _report_killed(processes.stop(running))
    click.echo(
        f"Stopped {len(running)} of {len(layout.nodes)} nodes; the files stay in {directory}"
    )


def _report_killed(node_ids: Sequence[int]) -> None:
    for node_id in node_ids:
        click.echo(f"node {node_id} did not stop on SIGTERM and was killed", err=True)


def _start_one(session: Session, node_id: int) -> None:
    """Starts a node. It keeps running without a leader, because the next started node can complete
    the majority."""
    node = session.layout.node(node_id)
    if processes.is_running(node):
        fail(f"node {node_id} is already running (pid {node.pid})")
    session.start([node])
    table = session.wait_until_served()
    click.echo(f"\n{table}\n\n{_next_steps(session.directory, session.layout)}")


def _next_steps(directory: Path, layout: ClusterLayout) -> str:
    command = f"  {tool()} --cluster {directory}"
    secret_file = shlex.quote(layout.secret_file)
    urls = ",".join(node.etcd for node in layout.nodes if node.etcd)
    login = (
        f"  export ETCDCTL_USER=me ETCDCTL_PASSWORD=$({command.strip()} token create me --admin)"
    )
    return "\n".join(
        (
            "Try next, in another terminal:",
            f"  export METASTORE_ENDPOINTS={','.join(node.address for node in layout.nodes)}",
            *([f"  export METASTORE_SECRET_FILE={secret_file}"] if layout.secret_file else []),
            f"{command} put greeting hello",
            f"{command} get greeting",
            f"{command} status",
            *([login] if urls and layout.secret_file else []),
            *([f"  etcdctl --endpoints={urls} endpoint status -w table"] if urls else []),
            *([f"Dashboard: {urls.partition(',')[0]}/dashboard/"] if urls else []),
            f"Logs: {directory}/node-*.log   Everything else: {directory}/cluster.json",
        )
    )
