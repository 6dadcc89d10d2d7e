"""`metastore keygen` creates a key pair in a file, for a node or a client.

The secret key is written only to the file. The secret key never appears in an argument or on the
screen.
"""

from pathlib import Path

import click

from metastore.client.command.exit_codes import ExitCode
from metastore.client.command.terminal.outputs import (
    STANDARD_OUTPUT,
    output_argument,
    stream_or_none,
)
from metastore.transport.encryption.curve_keys import (
    key_file_text,
    new_keys,
    read_key_file,
    write_key_file,
)
from metastore.transport.errors import KeyFileInvalid

WHAT_TO_DO = """\
{file} holds the secret half. It is for its owner alone: keep it like the data itself.
The line above is the public key. It is no secret (in a shell, put it in single quotes).
  Of a node:   add it to [nodes] keys in every node's access file and to the clients' server keys,
               and start the node with --key-file {file} --access-file FILE.
  Of a client: add it to [clients.NAME] keys in every node's access file,
               and use --key-file {file} --server-key='KEY OF A NODE' (or key_file, server_keys).
See docs/guide/keys.md."""


@click.command()
@click.argument("file", type=output_argument)
@click.option(
    "--public", "is_public", is_flag=True, help="Print the public key of an existing FILE."
)
@click.pass_context
def keygen(ctx: click.Context, file: Path, is_public: bool) -> None:
    """Create a key pair for a node or a client in a new FILE, and print the public key.

    Only the owner can read FILE. An existing file is not overwritten. With -, both keys are written
    to the standard output.

    \b
    metastore keygen web.key
    metastore keygen --public web.key
    """
    try:
        if is_public:
            click.echo(read_key_file(file).public)
            return
        keys = new_keys()
        with stream_or_none(file) as stream:
            if stream is None:
                write_key_file(file, keys)
            else:
                stream.write(key_file_text(keys).encode("ascii"))
    except KeyFileInvalid as error:
        click.echo(f"metastore: {error}", err=True)
        ctx.exit(ExitCode.FAILED if file.exists() else ExitCode.INPUT_OUTPUT)
    if file != STANDARD_OUTPUT:
        click.echo(keys.public)
        click.echo(WHAT_TO_DO.format(file=file), err=True)
