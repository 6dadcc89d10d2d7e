#!/usr/bin/env python3
"""Installs the test dependencies into a virtual environment, and runs the checks and the tests.

    python3 scripts/run_tests.py           static checks, in-process tests, a few simulator seeds
                                           and smoke tests with real processes; 4 to 8 minutes
    python3 scripts/run_tests.py --all     everything that CI runs; 15 to 30 minutes
    python3 scripts/run_tests.py --long    also the long tests, coverage, mutations and 4,500 seeds

The times are for two CPUs. Any other arguments are passed to pytest; without a tier option, they
select from all tests, and the other checks are skipped. Requires only Python 3.14 with venv. The
exit code is 0 if every step passed.
"""

import argparse

from support import environment


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
        allow_abbrev=False,
    )
    tier = parser.add_mutually_exclusive_group()
    tier.add_argument("--all", action="store_true", help="run the default and extended tiers")
    tier.add_argument(
        "--extended", action="store_true", help="run only what --all adds to the default tier"
    )
    tier.add_argument(
        "--newer-python",
        action="store_true",
        help="run only what can depend on the version of Python: the tests of the default tier, "
        "and those of Python's private hooks",
    )
    tier.add_argument(
        "--long", action="store_true", help="run all tests, all mutations and 4,500 simulator seeds"
    )
    options, arguments = parser.parse_known_args()
    from support import checks  # after `environment`, which checks the version of Python

    has_tier = options.all or options.extended or options.newer_python or options.long
    needs_few_tools = not has_tier and checks.needs_only_test_group(arguments)
    environment.enter(extras=("test" if needs_few_tools else "dev",))
    from support import stopping

    if options.long:
        steps = checks.long_tier(arguments)
    elif options.all:
        seeds = checks.seeds("1-180", "1-40", "1-40")
        steps = (*checks.static(), *seeds, checks.tests("not long", *arguments))
    elif options.extended:
        seeds = checks.seeds("11-180", "5-40", "3-40")
        steps = (*seeds, checks.tests("extended and not long", *arguments))
    elif options.newer_python:
        steps = (checks.default_tests(*arguments, also="private_hooks"),)
    elif arguments:
        steps = (checks.tests("", *arguments),)
    else:
        seeds = checks.seeds("1-10", "1-4", "1-2", workers=2, in_background=False)
        steps = (*checks.static(), *seeds, checks.default_tests())
    try:
        with stopping.on_signals():
            return checks.run(steps)
    finally:
        checks.end_shared_cluster()


if __name__ == "__main__":
    raise SystemExit(main())
