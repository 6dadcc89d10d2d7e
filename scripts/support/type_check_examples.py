"""Type-checks examples/ as a user's code, including the bodies of functions without annotations."""

import subprocess
import sys

from environment import ROOT

OPTIONS = (
    "--config-file=",  # the project's own settings are strict
    "--cache-dir=.mypy_cache/examples",
    "--check-untyped-defs",
    "--follow-imports=silent",
    "--disable-error-code=import",  # the default environment lacks most frameworks
    "--no-error-summary",
)


def main() -> int:
    # Each run gets files with different names, because mypy refuses duplicate modules.
    paths, exit_code = sorted((ROOT / "examples").rglob("*.py")), 0
    while unique := list({path.name: path for path in paths}.values()):
        exit_code |= subprocess.call([sys.executable, "-m", "mypy", *OPTIONS, *unique], cwd=ROOT)
        paths = [path for path in paths if path not in unique]
    return exit_code


if __name__ == "__main__":
    raise SystemExit(main())
