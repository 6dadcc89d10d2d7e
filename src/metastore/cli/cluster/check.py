"""`metastore check` compares the replicas, and `compact` deletes old revisions."""

import time
from dataclasses import asdict
from typing import Any

import click

from metastore.cli.addresses import open_client
from metastore.cli.exit_codes import ExitCode, fail, warn
from metastore.cli.options import given_timeout, global_options
from metastore.cli.streams import echo, echo_table, write_line
from metastore.cli.terminal.printing import (
    TABLE,
    UNCUT_WIDTH,
    make_table,
    number_option,
    output_option,
    table_text,
    write_document,
)
from metastore.client.core.core_client import CoreClient
from metastore.client.errors import Compacted, RequestRefused, Unavailable
from metastore.client.results import ReplicaCheck
from metastore.transport.addresses import address_for_client
from metastore.transport.protocol.operations import Alarm
from metastore.transport.protocol.results import Code

RETRY_S = 0.05  # delay before retrying a node that has not reached the revision yet
HASH_ROUNDS_MAX = 5


@click.command()
@output_option
@click.option(
    "--disarm",
    is_flag=True,
    help="Clear all alarms and let every replica serve clients again, without comparing them.",
)
@click.option(
    "--hash",
    "only_hash",
    is_flag=True,
    help="Only compare checksums of the keys at one revision. This never quarantines a replica.",
)
@number_option(
    "--rev", "revision", metavar="REVISION", help="The revision for --hash.  [default: the latest]"
)
@click.pass_context
def check(ctx: click.Context, output: str, disarm: bool, only_hash: bool, revision: int) -> None:
    """Compare the data of all replicas as of the same log entry.

    A replica that differs from the majority stops serving clients.

    \b
    metastore check
    metastore check --hash --rev 1200

    The cluster also runs this check periodically; see the corruption_check_ms setting.

    Exit codes: 0 the replicas match; 1 a replica differs; 3 a replica did not respond.
    """
    if disarm and only_hash:
        ctx.fail("--disarm and --hash are mutually exclusive")
    if revision and not only_hash:
        ctx.fail("--rev requires --hash")
    if disarm:
        _disarm(ctx)
    elif only_hash:
        _compare_hashes(ctx, revision, output)
    else:
        _compare_replicas(ctx, output)


def _compare_replicas(ctx: click.Context, output: str) -> None:
    with open_client(ctx, CoreClient) as client:
        found = client.admin.check_replicas(timeout_s=given_timeout(ctx))
    if output == TABLE:
        _print(found)
    else:
        rows = [asdict(replica) | {"digest": replica.digest.hex()} for replica in found.replicas]
        write_document({"index": found.index, "replicas": rows}, output)
    if any(replica.verdict == "differs" for replica in found.replicas) or not found.is_alike:
        ctx.exit(ExitCode.FAILED)
    if any(replica.verdict == "silent" for replica in found.replicas):
        ctx.exit(ExitCode.UNAVAILABLE)


def _print(found: ReplicaCheck) -> None:
    for replica in found.replicas:
        digest = f"  {replica.digest.hex()}" if any(replica.digest) else ""
        echo(f"node {replica.node_id}  {replica.verdict:<9}{digest}".rstrip())
    differing = [replica for replica in found.replicas if replica.verdict == "differs"]
    for replica in differing:
        reason = "differs from the majority" if any(replica.digest) else "cannot read its data"
        advice = "stop it, and restart it with a new data_dir"
        warn(f"node {replica.node_id} {reason} and no longer serves clients; {advice}")
    if not differing and not found.is_alike:
        warn(
            "the replicas differ, and no majority has the same data; writes are refused until "
            "you replace the corrupt replicas and run `metastore check --disarm` (see "
            "docs/operations/members.md)"
        )
    elif not differing:
        echo(f"the replicas that responded have the same data as of index {found.index}")


def _disarm(ctx: click.Context) -> None:
    with open_client(ctx, CoreClient) as client:
        found = client.admin.disarm(timeout_s=given_timeout(ctx))
    for alarm in found.alarms:
        name = Alarm(alarm).name if alarm in tuple(Alarm) else str(alarm)
        echo(f"cleared the alarm {name}")
    for node_id in sorted({node_id for node_id, _ in found.quarantined}):
        echo(f"node {node_id} may serve clients again, unless the next check finds a difference")
    if not found.alarms and not found.quarantined:
        echo("there are no alarms")


def _comparable_hashes(ctx: click.Context, wanted: int) -> tuple[int, list[dict[str, Any]]]:
    """Returns the revision and each node's row. A hash covers the history since the last
    compaction, so a round during which the cluster compacts is repeated."""
    for _ in range(HASH_ROUNDS_MAX):
        with open_client(ctx, CoreClient) as client:
            nodes = [node for node in client.admin.known_nodes() if node.client]
            revision = wanted or client.admin.hash().hash_revision
        try:
            rows = [_hash_of(ctx, n.node_id, address_for_client(n.client), revision) for n in nodes]
        except Compacted:
            if wanted:
                raise
            continue
        if len({row["compacted_revision"] for row in rows if "hash" in row}) <= 1:
            return revision, rows
    raise Unavailable("the nodes have compacted different revisions; run `check` without --hash")


def _compare_hashes(ctx: click.Context, wanted: int, output: str) -> None:
    revision, rows = _comparable_hashes(ctx, wanted)
    if output == TABLE:
        columns = ("node", "hash", "compacted", "address")
        fields = ("node_id", "hash", "compacted_revision", "address")
        cells = [[row.get(field, "-") for field in fields] for row in rows]
        echo_table(table_text(make_table(columns, cells, numbers=columns[:3]), UNCUT_WIDTH))
    else:
        write_document({"revision": revision, "nodes": rows}, output)
    if len({row["hash"] for row in rows if "hash" in row}) > 1:
        fail(f"the nodes differ at revision {revision}")
    silent = [row for row in rows if "problem" in row]
    for row in silent:
        warn(f"node {row['node_id']} was not compared: {row['problem']}")
    if silent:
        ctx.exit(ExitCode.UNAVAILABLE)
    if output == TABLE:
        echo(f"all {len(rows)} nodes agree at revision {revision}")


def _hash_of(ctx: click.Context, node_id: int, address: str, revision: int) -> dict[str, Any]:
    """Returns the row of one node, with its hash or a problem. Waits until the node has reached the
    revision."""
    row = {"node_id": node_id, "address": address}
    deadline = time.monotonic() + global_options(ctx).timeout_s
    with open_client(ctx, CoreClient, is_pinned=True, endpoint=address) as client:
        while True:
            try:
                found = client.admin.hash(revision, level="local")
                compacted = max(0, found.compact_revision)
                return row | {"hash": f"{found.hash:08x}", "compacted_revision": compacted}
            except Unavailable as error:
                return row | {"problem": str(error)}
            except RequestRefused as error:
                if error.code != Code.OUT_OF_RANGE or isinstance(error, Compacted):
                    raise
            if time.monotonic() >= deadline:
                return row | {"problem": f"it has not reached revision {revision}"}
            time.sleep(RETRY_S)


@click.command()
@click.argument("revision", type=click.IntRange(min=1))
@click.option("--physical", is_flag=True, help="Wait until the nodes have freed the space.")
@click.pass_context
def compact(ctx: click.Context, revision: int, physical: bool) -> None:
    """Discard the history of keys before REVISION. Current values are kept.

    \b
    metastore compact 100000
    """
    with open_client(ctx, CoreClient) as client:
        client.admin.compact(revision, physical=physical)
    write_line(b"compacted %d" % revision)
