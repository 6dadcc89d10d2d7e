#!/usr/bin/env python3
"""Prepares what it needs, then checks format, lint and types, and runs the tests.

    python3 scripts/run_tests.py            what must hold before a change lands; about 15 minutes
    python3 scripts/run_tests.py --quick    the core, the engines and one real cluster; a minute
    python3 scripts/run_tests.py --long     all tests, coverage, all mutations, 2,000 seeds

The times are for two processors. Further arguments go to pytest, which then runs the tests that
they select, long ones too. Needs only Python 3.11 with venv. The exit code is 0 when every step
passed.
"""

import argparse

import environment


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    extent = parser.add_mutually_exclusive_group()
    extent.add_argument("--quick", action="store_true", help="the core, the engines, one cluster")
    extent.add_argument("--long", action="store_true", help="all tests, all mutations, 2,000 seeds")
    options, arguments = parser.parse_known_args()
    environment.enter(extras=("dev",))
    import checks

    if options.quick:
        steps = (*checks.style(), checks.tests(*(arguments or checks.QUICK)))
    elif options.long:
        steps = (
            *checks.static(),
            checks.simulated("--seeds", "1-2000"),
            *checks.all_tests(arguments),
        )
        steps += (checks.mutations(),)
    elif arguments:
        steps = (checks.named_tests(*arguments),)
    else:
        steps = (
            checks.compile_tests(),
            *checks.static(),
            checks.simulated("--seeds", "1-180", "--workers", "1"),
            checks.tests(),
        )
    try:
        return checks.run(steps)
    finally:
        checks.end_shared_cluster()


if __name__ == "__main__":
    raise SystemExit(main())
