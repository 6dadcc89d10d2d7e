"""One PySyncObj process. It reads a number of seconds from each line of its input. It then writes
for this time, one write after the other, and prints the operations per second."""

import sys
import time

from pysyncobj import SyncObj, SyncObjConf
from pysyncobj.batteries import ReplDict


def main() -> None:
    journal, address, *others = sys.argv[1:]
    table = ReplDict()
    node = SyncObj(address, others, SyncObjConf(journalFile=journal), consumers=[table])
    node.waitReady()
    for line in sys.stdin:
        seconds, count, started = float(line), 0, time.monotonic()
        while time.monotonic() - started < seconds:
            table.set(f"key-{count % 1000}", "v" * 128, sync=True, timeout=10)
            count += 1
        print(count / (time.monotonic() - started))


if __name__ == "__main__":
    main()
