"""Converts a backup to an etcd snapshot with `metastore convert`, in a separate process.

Used by snapshot_files.py. The gateway is not allowed to read files of the engines. The command does
this on another core and in its own memory, while the gateway continues to serve.
"""

import asyncio
import sys
from pathlib import Path

COMMAND = ("-m", "metastore.cli.main", "convert")
OUTPUT_BYTES_MAX = 4096  # of the command's error output


class ConversionFailed(Exception):
    """Raised if the conversion failed. The message is that of the command."""


async def convert(backup: Path, target: Path) -> None:
    """Converts `backup` and writes the result to `target`. Raises ConversionFailed or OSError. If
    the call is cancelled, the process has ended before the call returns."""
    process = await asyncio.create_subprocess_exec(
        sys.executable,
        *COMMAND,
        str(backup),
        str(target),
        stdin=asyncio.subprocess.DEVNULL,
        stdout=asyncio.subprocess.DEVNULL,
        stderr=asyncio.subprocess.PIPE,
    )
    try:
        _, error_output = await process.communicate()
    except BaseException:
        if process.returncode is None:
            process.kill()  # no cleanup is needed, because the folder of its files will be removed
        await asyncio.shield(process.wait())
        raise
    if process.returncode:
        text = " ".join(error_output[-OUTPUT_BYTES_MAX:].decode(errors="replace").split())
        raise ConversionFailed(text or f"the conversion ended with {process.returncode}")
