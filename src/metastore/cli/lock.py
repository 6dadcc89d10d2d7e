"""`metastore lock` runs a command while holding a lock, and `elect` takes part in an election.

metastore/client/recipes/lock.py describes what a lock cannot guarantee. That is why the command
receives the fencing token, which the resources that it changes should check.
"""

import os
import signal
import subprocess
import threading
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager

import click
import psutil
from msgspec.structs import replace

from metastore.base.private_files import inherited_umask
from metastore.base.stalled_output import RETRY_S, STANDARD_OUTPUT, drop_stalled_errors, is_writable
from metastore.cli.addresses import open_client
from metastore.cli.exit_codes import ExitCode, fail, warn
from metastore.cli.process_tree import Orphans, stop_tree, tree_of, wait_for_tree, watchdog
from metastore.cli.streams import write_line_now
from metastore.cli.terminal.interrupts import (
    exit_on_closed_stdout,
    interrupted_by_sigterm,
    stop_signals,
    until_interrupted,
)
from metastore.cli.terminal.printing import (
    JSON,
    held_line,
    item_fields,
    pair_line,
    stream_option,
    write_item,
)
from metastore.client.client import Client
from metastore.client.errors import LeaseLost, TimedOut
from metastore.client.recipes.acquisition import Acquisition
from metastore.client.recipes.contender import TTL_S, Contender

STOP_S_MAX = 5.0  # maximum delay between SIGTERM and SIGKILL when the command is stopped
STOPS_PER_TTL = 4  # limits the delay between SIGTERM and SIGKILL to a quarter of the lease's TTL
POLL_INTERVAL_S_MAX = 1.0  # maximum interval between two checks of a lease
COMMAND_NOT_FOUND = 127  # the exit code that shells use
SIGNAL_EXIT = 128  # as in shells, a command killed by signal N exits with 128 + N

ttl_option = click.option(
    "--ttl",
    "ttl_s",
    type=click.IntRange(min=1),
    default=TTL_S,
    show_default=True,
    metavar="SECONDS",
    help="How long after a crash of this process another client can acquire the lock.",
)
namespace_option = click.option(
    "--namespace",
    metavar="PREFIX",
    default="",
    help="The namespace of NAME, such as shop/, if your application uses one.",
)
etcd_option = click.option(
    "--etcd-compatible",
    is_flag=True,
    help="Store the keys under NAME/, where etcd clients expect them.",
)


class _LockCommand(click.Command):
    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Refuses to take options out of COMMAND, such as the -h of `pg_dump -h db`."""
        command = self.make_parser(ctx).parse_args(args.copy())[0].get("command")
        is_cut = isinstance(command, tuple) and list(command) != args[len(args) - len(command) :]
        if is_cut and not ctx.resilient_parsing:
            ctx.fail("put the options of `lock` first, and then -- before COMMAND")
        return super().parse_args(ctx, args)


@click.command(cls=_LockCommand)
@click.argument("name")
@click.argument("command", nargs=-1, type=click.UNPROCESSED)
@ttl_option
@click.option(
    "--wait",
    "wait_s",
    type=click.FloatRange(min=0),
    metavar="SECONDS",
    help="Exit with 75 if the lock cannot be acquired within this time.  [default: no limit]",
)
@namespace_option
@etcd_option
@stream_option
@click.pass_context
def lock(
    ctx: click.Context,
    name: str,
    command: tuple[str, ...],
    ttl_s: int,
    wait_s: float | None,
    namespace: str,
    etcd_compatible: bool,
    output: str,
) -> None:
    """Run COMMAND while holding the lock NAME, and exit with its exit code. Put -- before COMMAND.

    \b
    metastore lock --wait 60 nightly -- ./backup.sh

    COMMAND gets METASTORE_LOCK_KEY and METASTORE_FENCING_TOKEN in its environment. If the lock
    cannot be renewed, COMMAND receives SIGTERM a quarter of the TTL before the lock expires, and
    SIGKILL when it does; the exit code is then 75. COMMAND is also stopped if this process is
    killed. Without a COMMAND, the lock's key and token are printed, and the lock is held until you
    press Ctrl-C.

    If the lease is revoked, COMMAND receives SIGTERM immediately and SIGKILL 5 seconds later. These
    signals also reach its descendants, except for daemons that have detached, so run servers in the
    foreground. SIGTERM and SIGHUP are forwarded to COMMAND; SIGINT is not, because the terminal
    sends it. If COMMAND ends after a signal, its descendants are stopped before the lock is
    released. On macOS, and if this process is killed, descendants whose parent has already ended
    are not found. If COMMAND ends without a signal, its background processes keep running without
    the lock, so a script must `wait` for them.
    """
    drop_stalled_errors()
    with ExitStack() as stack:
        stack.enter_context(interrupted_by_sigterm())
        client = stack.enter_context(open_client(ctx, Client)).namespace(os.fsencode(namespace))
        wanted = client.lock(
            _name_of(name), ttl_s=ttl_s, timeout_s=wait_s, etcd_compatible=etcd_compatible
        )
        try:
            held = stack.enter_context(wanted)
        except TimedOut as error:
            fail(error, ExitCode.NOT_HELD)
        # Include the namespace, because other commands expect full keys.
        key = os.fsencode(namespace) + held.key
        if not command:
            try:
                _hold(held, held_line(key, held.fencing_token, output))
            except LeaseLost as error:
                fail(error, ExitCode.NOT_HELD)
            return
        ctx.exit(_run(command, held, key, ttl_s))


def _name_of(argument: str) -> str | bytes:
    """Returns the name as text, which error messages quote, unless it is not valid UTF-8."""
    name = os.fsencode(argument)
    try:
        return name.decode()
    except UnicodeDecodeError:
        return name


def _run(command: Sequence[str], held: Acquisition, key: bytes, ttl_s: int) -> int:
    """Returns the exit code of the command, or NOT_HELD if the command was stopped because the lock
    was lost or could not be renewed."""
    environment = os.environ | {
        "METASTORE_LOCK_KEY": os.fsdecode(key),
        "METASTORE_FENCING_TOKEN": str(held.fencing_token),
    }
    stop_s = min(STOP_S_MAX, ttl_s / STOPS_PER_TTL)
    with _passing_on_signals() as relay, watchdog(stop_s) as report, Orphans() as orphans:
        try:
            process = subprocess.Popen(
                command,
                env=environment,
                umask=inherited_umask(),
                preexec_fn=report,
                close_fds=False,  # the shell may have opened some for the command, as for <(...)
            )
        except OSError as error:
            warn(f"cannot run {command[0]}: {error.strerror}")
            return COMMAND_NOT_FOUND
        orphans.start_reaping(process.pid)
        relay.begin(process)
        while (remaining_s := held.remaining()) > stop_s:
            try:
                code = process.wait(min(remaining_s - stop_s, POLL_INTERVAL_S_MAX))
            except subprocess.TimeoutExpired:
                continue
            tree = relay.signalled_tree
            if signal.SIGINT in relay.received:  # its children got it too, and may be cleaning up
                tree = wait_for_tree(tree, min(stop_s, held.remaining() - stop_s), orphans.workers)
            # A shell ends at a signal without passing it on, and its children would lose the lock.
            if relay.received or code < 0:
                stop_tree(tree, min(stop_s, held.remaining()), orphans.workers)
            return code if code >= 0 else SIGNAL_EXIT - code
        _stop(process, orphans, remaining_s)
        try:
            held.check()
        except LeaseLost as error:
            warn(error)
        return ExitCode.NOT_HELD


class _Relay:
    """Forwards signals to the command. Signals that arrive before `begin` are stored and forwarded
    later. The command may already run before Popen returns."""

    def __init__(self) -> None:
        self._process: subprocess.Popen[bytes] | None = None
        self._early_signals: list[int] = []
        self.received: set[int] = set()
        # The command's process tree when the last signal was forwarded.
        self.signalled_tree: list[psutil.Process] = []

    def take(self, number: int, _: object) -> None:
        self.received.add(number)
        if number == signal.SIGINT:
            return  # do not forward Ctrl-C, because the terminal already sends it to the command
        if self._process is None:
            self._early_signals.append(number)
        else:
            self.signalled_tree = tree_of(self._process.pid) or self.signalled_tree
            self._process.send_signal(number)

    def begin(self, process: subprocess.Popen[bytes]) -> None:
        self._process = process
        for number in self._early_signals:
            self.take(number, None)


@contextmanager
def _passing_on_signals() -> Iterator[_Relay]:
    """Forwards signals instead of ending this process, so that the command decides when to end."""
    relay = _Relay()
    numbers = stop_signals()
    old_handlers = [signal.signal(number, relay.take) for number in numbers]
    try:
        yield relay
    finally:
        for number, handler in zip(numbers, old_handlers, strict=True):
            signal.signal(number, handler)


def _stop(process: subprocess.Popen[bytes], orphans: Orphans, remaining_s: float) -> None:
    """Stops the command. `remaining_s` is the time in seconds until another client may get the
    lock. If it is 0.0, another client may already have the lock."""
    stop_tree(tree_of(process.pid), remaining_s or STOP_S_MAX, orphans.workers)
    # Print only now, because a stalled pipe or terminal delays this, and a closed one raises.
    state = "cannot be renewed" if remaining_s else "was lost"
    warn(f"the lock {state}; stopping the command")
    process.wait()


@click.command()
@click.argument("name")
@click.argument("value", required=False)
@click.option(
    "--listen",
    is_flag=True,
    help="Observe the election: print the key and value of each new leader.",
)
@ttl_option
@namespace_option
@etcd_option
@stream_option
@click.pass_context
def elect(
    ctx: click.Context,
    name: str,
    value: str | None,
    listen: bool,
    ttl_s: int,
    namespace: str,
    etcd_compatible: bool,
    output: str,
) -> None:
    """Campaign in the election NAME with the value VALUE.

    Once elected, print the key and the fencing token, and remain the leader until you press Ctrl-C.

    \b
    metastore elect scheduler host-a
    metastore elect --listen scheduler

    Exits with 1 if leadership is lost.
    """
    if (value is None) != listen:
        raise click.UsageError("specify a VALUE to campaign with, or --listen", ctx)
    with interrupted_by_sigterm(), open_client(ctx, Client) as client:
        election = client.namespace(os.fsencode(namespace)).election(
            _name_of(name),
            value=os.fsencode(value or ""),
            ttl_s=ttl_s,
            etcd_compatible=etcd_compatible,
        )
        if value is None:
            with until_interrupted(), exit_on_closed_stdout():
                for found in election.observe():
                    leader = replace(found, key=os.fsencode(namespace) + found.key)
                    if output == JSON:
                        write_item(item_fields(leader))
                    else:
                        write_line_now(pair_line(leader))
            return
        drop_stalled_errors()
        with election:
            key = os.fsencode(namespace) + election.key
            _hold(election, held_line(key, election.fencing_token, output))


def _hold(held: Contender, line: bytes) -> None:
    """Prints the line that tells other processes that the lock or leadership is held, and waits
    until interrupted. Raises LeaseLost if it is lost."""
    never = threading.Event()
    # The block includes the printing, because a reader of the line may interrupt this process at
    # once.
    with until_interrupted():
        # A slow reader still needs the line, but must not keep this process from noticing a loss.
        while not is_writable(STANDARD_OUTPUT):
            held.check()
            never.wait(RETRY_S)
        write_line_now(line)
        while True:
            held.check()
            never.wait(min(held.remaining(), POLL_INTERVAL_S_MAX))
