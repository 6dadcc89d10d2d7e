"""`metastore secret create`, `rotate` and `finish` change a secret file.

The secret is never shown on the screen or sent over a connection.
"""

import os
import shlex
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import click
from click.core import ParameterSource

from metastore.base.trusted_paths import entry_of
from metastore.cli.exit_codes import fail, warn
from metastore.cli.folder import last_start
from metastore.cli.options import TrustedPath, given_globals
from metastore.cli.privileges import as_owner_of_folder
from metastore.cli.streams import echo
from metastore.cli.terminal.outputs import output_argument, stream_or_none
from metastore.transport.encryption.secret import (
    begin_rotation,
    create_secret_file,
    file_content,
    finish_rotation,
    new_secret,
)
from metastore.transport.errors import SecretFileInvalid

_FOLDER_UMASK = 0o022  # the user that runs the node must be able to enter the folder
_REVOKE_OLD_TOKENS = (
    "Revoke each token that `metastore token list` marks as expired: metastore token revoke NAME ID"
)
_file_argument = click.argument("file", type=TrustedPath(path_type=Path, readable=False))


@click.group()
def secret() -> None:
    """Create a cluster's secret, or rotate it without downtime.

    The secret encrypts all connections. Anyone who has it is an administrator of the cluster.

    \b
    metastore secret create /etc/metastore/secret
    """


@secret.command()
@click.argument("file", type=output_argument)
@click.pass_context
def create(ctx: click.Context, file: Path) -> None:
    """Write a new secret to FILE, readable only by you. An existing file is never overwritten.

    If FILE is -, the secret is written to standard output, for example to pipe it to a secret
    manager.

    \b
    metastore secret create /etc/metastore/secret
    """
    if "--dir" in given_globals(ctx):
        warn("`secret create` ignores --dir")
    with stream_or_none(file) as stream:
        if stream is not None:
            stream.write(file_content([new_secret()]))
            return
    # Set the folder's mode through the umask, because a later chmod would follow a symbolic link.
    umask = os.umask(_FOLDER_UMASK)
    # Usually the folder exists. Other errors are reported below.
    with suppress(OSError), entry_of(file.parent, follows_link=False) as (directory, name):
        os.mkdir(name, dir_fd=directory)
    os.umask(umask)
    with _reporting_errors():
        create_secret_file(file)
    echo(f"Created {file}. Copy it to each node, and set METASTORE_SECRET_FILE to its path.")


@secret.command()
@_file_argument
@click.pass_context
def rotate(ctx: click.Context, file: Path) -> None:
    """Start a rotation by adding a new secret to FILE. The old secret and all URLs keep working.

    Run this on one machine only, and copy FILE to the others. Running nodes reload it
    automatically.

    \b
    metastore secret rotate /etc/metastore/secret
    """
    file, command = _change(ctx, file, begin_rotation)
    echo(
        f"Added a new secret to {file}. Next steps:\n"
        "  1. Copy the file to each node, and check the nodes with: metastore status\n"
        "  2. Give each application a new URL: metastore token create NAME\n"
        f"  3. Run: {command}\n"
        f"  4. {_REVOKE_OLD_TOKENS}"
    )


@secret.command()
@_file_argument
@click.pass_context
def finish(ctx: click.Context, file: Path) -> None:
    """Finish a rotation by removing the old secret from FILE.

    As soon as any node has read this file, the old secret and the URLs based on it stop working.
    Afterwards, revoke the tokens that `metastore token list` marks as expired.

    \b
    metastore secret finish /etc/metastore/secret
    """
    file, _ = _change(ctx, file, finish_rotation)
    echo(
        f"Removed the old secret from {file}. Next steps:\n"
        "  1. Copy the file to each node.\n"
        f"  2. {_REVOKE_OLD_TOKENS}\n"
        "Until an old token is revoked, anyone who obtains a new URL can make it work again."
    )


def _change(ctx: click.Context, file: Path, change: Callable[[Path], None]) -> tuple[Path, str]:
    """Changes FILE, or the secret of --dir. Returns its path, and the command that finishes."""
    user = os.geteuid()
    if ctx.get_parameter_source("file") is not ParameterSource.DEFAULT_MAP:
        with _reporting_errors():
            change(file)
        return file, f"metastore secret finish {shlex.quote(str(file))}"
    folder = file.parent
    with as_owner_of_folder(folder) as place:
        file = Path(last_start(place.inside).secret_file or place.inside / file.name)
        try:
            change(file)
        except SecretFileInvalid as error:
            hint = " (root acts as the folder's owner, unless you specify a FILE)"
            fail(f"{error}{hint if os.geteuid() != user else ''}")
    return folder / file, f"metastore --dir {shlex.quote(str(folder))} secret finish"


@contextmanager
def _reporting_errors() -> Iterator[None]:
    try:
        yield
    except SecretFileInvalid as error:
        fail(error)
