"""The command `metastore new`, which creates a small service as a starting point."""

import shutil
from importlib.resources import as_file, files
from pathlib import Path

import click

PROJECT = "project"  # the folder beside this file


@click.command()
@click.argument("directory", type=click.Path(path_type=Path))
def new(directory: Path) -> None:
    """Create a small service in DIRECTORY, as a starting point for your own.

    The service consists of several equal processes. They open one store, one of them plans tasks
    with `every`, and all of them do the tasks. Its tests run against a real cluster.

    \b
    metastore new shop
    cd shop && python -m pytest
    """
    if directory.exists() and (not directory.is_dir() or any(directory.iterdir())):
        raise click.UsageError(f"{directory} exists and is not empty; choose a new directory")
    with as_file(files(__package__) / PROJECT) as project:
        shutil.copytree(
            project,
            directory,
            dirs_exist_ok=True,
            ignore=shutil.ignore_patterns("__pycache__"),
            copy_function=shutil.copyfile,
        )
    names = ", ".join(sorted(path.name for path in directory.iterdir()))
    click.echo(f"Created {names} in {directory}. Continue with {directory / 'README.md'}.")
