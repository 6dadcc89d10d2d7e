"""The entry point of the `metastore` command and of `python -m metastore`."""

import gc
import os
import signal


def main() -> None:
    if os.getpid() == 1:
        # The kernel drops a SIGTERM for a container's first process unless it has a handler. This
        # handler imitates the default action until a command such as `serve` installs its own.
        signal.signal(signal.SIGTERM, lambda number, _frame: os._exit(128 + number))
    # Imports leave no garbage, and the collector would take a sixth of a short command to find that
    # out. `LazyGroup` enables it after the import of the subcommand.
    gc.disable()
    # Imported after the handler is installed, because imports take most of the start time.
    from metastore.cli.main import main as run_command

    run_command()


if __name__ == "__main__":
    main()
