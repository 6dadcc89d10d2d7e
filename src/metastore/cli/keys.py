"""`metastore put`, `get`, `del` and `watch`.

Keys and values from the command line are used as the exact bytes that the shell passed.
"""

import logging
import os
import sys
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Any

import click

from metastore.cli.addresses import open_client
from metastore.cli.exit_codes import ExitCode, fail
from metastore.cli.streams import read_request, write_bytes, write_line, write_line_now
from metastore.cli.terminal.interrupts import exit_on_closed_stdout, until_interrupted
from metastore.cli.terminal.printing import (
    JSON,
    TABLE,
    event_fields,
    event_line,
    item_fields,
    item_text,
    lease_id,
    number_option,
    output_option,
    pair_line,
    prefix_option,
    range_end_option,
    range_of,
    result_fields,
    result_lines,
    stream_option,
    write_item,
    write_result,
)
from metastore.client.arguments import LEVELS, Level
from metastore.client.connections.watch_manager import LOGGER_NAME
from metastore.client.core.core_client import CoreClient
from metastore.client.ops import Order, OrderBy
from metastore.client.process.coroutine_runner import run_each
from metastore.client.requests.paging import scan_pages
from metastore.client.results import KeyValue, RangeResult

level_option = click.option(
    "--level",
    type=click.Choice(list(LEVELS)),
    default="linearizable",
    show_default=True,
    help="Read consistency. `local` returns the responding node's data, which may be stale.",
)
previous_option = click.option("--prev", is_flag=True, help="Also print the previous value.")


@click.command()
@click.argument("key")
@click.argument("value", required=False)
@click.option(
    "--lease",
    type=lease_id,
    default="0",
    metavar="ID",
    help="Attach the key to this lease. The key is deleted when the lease expires or is revoked.",
)
@previous_option
@click.option("--ignore-value", is_flag=True, help="Keep the current value. VALUE must be omitted.")
@click.option("--ignore-lease", is_flag=True, help="Keep the key's current lease.")
@output_option
@click.pass_context
def put(
    ctx: click.Context,
    key: str,
    value: str | None,
    lease: int,
    prev: bool,
    ignore_value: bool,
    ignore_lease: bool,
    output: str,
) -> None:
    """Store VALUE under KEY. If VALUE is -, read the value from standard input.

    \b
    metastore put jobs/17 running --lease 5f3a9c
    """
    if (value is None) != ignore_value:
        raise click.UsageError("specify a VALUE, or --ignore-value to keep the current value", ctx)
    if lease and ignore_lease:
        raise click.UsageError("--lease and --ignore-lease are mutually exclusive", ctx)
    data = read_request() if value == "-" else os.fsencode(value or "")
    with open_client(ctx, CoreClient) as client:
        result = client.put(
            os.fsencode(key),
            data,
            lease=lease,
            prev_kv=prev,
            ignore_value=ignore_value,
            ignore_lease=ignore_lease,
        )
    write_result(output, result_fields(result), result_lines(result))


@click.command()
@click.argument("key")
@prefix_option
@range_end_option
@number_option(
    "--rev",
    "revision",
    metavar="REVISION",
    help="Read at this revision.  [default: the latest]",
)
@number_option("--limit", metavar="N", help="Print at most N keys.  [default: all]")
@click.option(
    "--order",
    type=click.Choice(["ascend", "descend"]),
    help="Sort order.  [default: by key, ascending]",
)
@click.option(
    "--sort-by",
    type=click.Choice(["key", "version", "create", "mod", "value"]),
    help="Sort by this field.",
)
@click.option("--keys-only", is_flag=True, help="Print keys without values.")
@click.option("--count-only", is_flag=True, help="Print only the number of keys.")
@output_option
@click.option("--raw", is_flag=True, help="Print the raw bytes of a single key's value.")
@level_option
@click.pass_context
def get(
    ctx: click.Context,
    key: str,
    is_prefix: bool,
    range_end: str | None,
    revision: int,
    limit: int,
    order: Order | None,
    sort_by: OrderBy | None,
    keys_only: bool,
    count_only: bool,
    output: str,
    raw: bool,
    level: Level,
) -> None:
    """Print the value of KEY. For several keys, print a key, a tab and a value per line.

    \b
    metastore get jobs/17
    metastore get jobs/ --prefix --sort-by mod --order descend --limit 10

    With -o json, each key is printed on one line, as in `dump`, with its version, revisions and
    lease.
    """
    start, end = range_of(ctx, key, is_prefix, range_end)
    if raw and (end or keys_only or count_only or output != TABLE):
        raise click.UsageError(
            "--raw prints a single value, and cannot be combined with other formats", ctx
        )
    options: dict[str, Any] = {"revision": revision, "level": level, "keys_only": keys_only}
    found_count = 0
    with open_client(ctx, CoreClient) as client:
        if count_only:
            count = client.range(start, end, count_only=True, **options).count
            write_result(output, {"count": count}, [b"%d" % count])
            return
        if order or sort_by:
            options |= {"sort_order": order or "ascend", "sort_target": sort_by or "key"}
        items: Iterable[KeyValue]
        if order or sort_by or not end:
            items = client.range(start, end, limit=limit, **options).items
        else:  # read in pages, because there may be many keys
            items = islice(scan_one_revision(client, start, end, **options), limit or None)
        for item in items:
            found_count += 1
            if raw:
                write_bytes(item.value)
                return
            if output != TABLE:
                write_line(item_text(item_fields(item, keys_only=keys_only), output))
            elif keys_only:
                write_line(item.key)
            else:
                write_line(pair_line(item) if end else item.value)
    if not found_count:
        fail(f"key {key!r} not found")


def scan_one_revision(
    client: CoreClient, key: bytes, end: bytes, **options: Any
) -> Iterator[KeyValue]:
    """Unlike `Client.scan`, raises Compacted instead of mixing several revisions."""

    async def read(*keys: bytes, **page_options: Any) -> RangeResult:
        return client.range(*keys, **page_options)

    return (item for page in run_each(scan_pages(read, key, end, **options)) for item in page)


@click.command("del")
@click.argument("key")
@prefix_option
@range_end_option
@previous_option
@click.option("--yes", is_flag=True, help="Delete all keys without asking if the prefix is empty.")
@output_option
@click.pass_context
def delete(
    ctx: click.Context,
    key: str,
    is_prefix: bool,
    range_end: str | None,
    prev: bool,
    yes: bool,
    output: str,
) -> None:
    """Delete KEY and print how many keys were deleted.

    \b
    metastore del jobs/ --prefix --prev
    """
    start, end = range_of(ctx, key, is_prefix, range_end)
    # An empty prefix often comes from an unset shell variable.
    if is_prefix and not key and not yes:
        if not sys.stdin.isatty():
            ctx.fail("an empty prefix deletes all keys; pass --yes if you intend that")
        click.confirm("The prefix is empty. Delete all keys?", abort=True, err=True)
    with open_client(ctx, CoreClient) as client:
        result = client.delete_range(start, end, prev_kv=prev)
    write_result(output, result_fields(result), result_lines(result))
    if not result.deleted:
        ctx.exit(ExitCode.FAILED)


@click.command()
@click.argument("key")
@prefix_option
@range_end_option
@number_option(
    "--rev",
    "revision",
    metavar="REVISION",
    help="Start at this revision.  [default: only new changes]",
)
@click.option("--prev", is_flag=True, help="Also print the previous value.")
@stream_option
@click.option(
    "--count",
    type=click.IntRange(min=1),
    metavar="N",
    help="Exit after N changes.  [default: no limit]",
)
@click.pass_context
def watch(
    ctx: click.Context,
    key: str,
    is_prefix: bool,
    range_end: str | None,
    revision: int,
    prev: bool,
    output: str,
    count: int | None,
) -> None:
    """Print every change to KEY: "put" or "delete", the key and the value, separated by tabs.

    \b
    metastore watch jobs/ --prefix -o json

    The watch runs until you press Ctrl-C, or until N changes have been printed. If its node fails,
    it resumes on another node without missing or repeating any change. It exits with 1 if the next
    changes have been compacted.
    """
    # Show outages, which would otherwise look like periods without changes.
    outages = logging.StreamHandler()
    outages.setFormatter(logging.Formatter("metastore: %(message)s"))
    logger = logging.getLogger(LOGGER_NAME)
    logger.addHandler(outages)
    ctx.call_on_close(lambda: logger.removeHandler(outages))
    start, end = range_of(ctx, key, is_prefix, range_end)
    with until_interrupted(), exit_on_closed_stdout(), open_client(ctx, CoreClient) as client:
        events = client.watch(start, end, start_revision=revision, prev_kv=prev)
        for event in islice(events, count):
            if output == JSON:
                write_item(event_fields(event))
            else:
                write_line_now(event_line(event))
