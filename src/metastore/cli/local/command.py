"""The command `metastore local`, which also runs as scripts/launch_local_cluster.py."""

import shlex
import shutil
from collections.abc import Sequence
from pathlib import Path

import click

from metastore.cli.exit_codes import ExitCode
from metastore.cli.local import folders, processes, status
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
from metastore.cli.local.status import Answer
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
            code = _stop_detached(data_dir)
        elif start is not None:
            code = _start_one(data_dir, start)
        else:
            directory = data_dir or folders.temporary()
            layout = folders.prepare(
                directory, nodes, engine, base_port, with_secret=secret, with_etcd=etcd
            )
            code = _launch(Session(directory, layout), keep=data_dir is not None, detach=detach)
    except (LayoutFailed, SecretFileInvalid) as failure:
        code = _failed(failure, ExitCode.USAGE)
    click.get_current_context().exit(code)


def _failed(failure: object, code: ExitCode = ExitCode.FAILED) -> ExitCode:
    click.echo(f"metastore: {failure}", err=True)
    return code


def _launch(session: Session, *, keep: bool, detach: bool) -> ExitCode:
    directory = session.directory
    interrupt_on_signals()
    is_detached = False
    try:
        click.echo(f"Starting {len(session.laid.nodes)} nodes in {directory} ...")
        session.start(session.laid.nodes)
        answers = session.wait_for_leader()
        session.wait_for_gateways()
        is_detached = detach
        _show(session, answers)
        if detach:
            click.echo(f"\nStart a killed node again: {start_command(directory, 'NODE_ID')}")
            click.echo(f"Stop the cluster: {tool()} local --data-dir {directory} --stop")
            return ExitCode.OK
        data = "keeps the data" if keep else "deletes the data; --data-dir DIR keeps it"
        click.echo(f"\nCtrl-C stops everything and {data}.")
        session.watch()
        keep = True
        return _failed("no node is left")
    except Interrupted:
        click.echo("\nStopping ...")
        _stop_session(session, keep=keep)
        return ExitCode.OK
    except LaunchFailed as failure:
        _failed(f"{failure}\nThe files stay in {directory}")
        _stop_session(session, keep=True)
        return ExitCode.FAILED
    except BaseException:
        # With `--detach | head -3`, the reader of the output has gone, but the cluster must run.
        if not is_detached:
            _stop_session(session, keep=True)
        raise


def _stop_session(session: Session, *, keep: bool) -> None:
    ignore_signals()
    _report_stopped(session.stop())
    if not keep:
        shutil.rmtree(session.directory, ignore_errors=True)


def _stop_detached(data_dir: Path | None) -> ExitCode:
    directory, layout = folders.find_detached(data_dir)
    running = [node for node in layout.nodes if processes.is_running(node)]
    _report_stopped(processes.stop(running))
    click.echo(
        f"Stopped {len(running)} of {len(layout.nodes)} nodes; the files stay in {directory}"
    )
    return ExitCode.OK


def _report_stopped(killed: Sequence[int]) -> None:
    for node_id in killed:
        click.echo(f"node {node_id} did not stop on SIGTERM and was killed", err=True)


def _start_one(data_dir: Path | None, node_id: int) -> ExitCode:
    directory, layout = folders.find_detached(data_dir)
    node = layout.node(node_id)
    if processes.is_running(node):
        return _failed(f"node {node.node_id} runs already (pid {node.pid})")
    session = Session(directory, layout)
    session.start([node])
    try:
        answers = session.wait_for_leader()
        session.wait_for_gateways()
    except LaunchFailed as failure:
        # The node keeps running if it can. Without a majority there is no leader yet, and the next
        # started node can complete the majority.
        return _failed(failure)
    _show(session, answers)
    return ExitCode.OK


def _show(session: Session, answers: Sequence[Answer]) -> None:
    layout = session.laid
    by_status = {node.status: node for node in layout.nodes}
    nodes = [by_status[answer.endpoint] for answer in answers]
    extra = {"pid": [str(node.pid) for node in nodes]}
    if nodes and nodes[0].etcd:
        extra["etcd endpoint"] = [node.etcd for node in nodes]
    click.echo(f"\n{status.status_table(answers, [node.address for node in nodes], extra)}\n")
    click.echo(_next_steps(session.directory, layout))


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
