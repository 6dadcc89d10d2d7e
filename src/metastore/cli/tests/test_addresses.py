"""How commands find their nodes."""

import os
from contextlib import ExitStack
from pathlib import Path

import click
import pytest

from metastore.cli import addresses
from metastore.cli.options import GlobalOptions

OTHER_USER = 61_003


def test_the_default_address_applies_in_a_directory_that_the_user_cannot_search(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This happens with `sudo -u USER metastore` in a private home directory."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("METASTORE_URL", raising=False)
    ctx = click.Context(click.Command("get"), obj=GlobalOptions((), None, None, None, 5.0))
    with ExitStack() as undo:
        undo.callback(tmp_path.chmod, 0o700)
        tmp_path.chmod(0)
        if os.geteuid() == 0:
            undo.callback(os.seteuid, 0)
            os.seteuid(OTHER_USER)
        endpoints = addresses.find_endpoints(ctx)
    assert endpoints == [addresses.DEFAULT_ADDRESS]
