from pysyncobj import SyncObj
from pysyncobj.batteries import ReplCounter, ReplDict, ReplLockManager

config, reports = ReplDict(), ReplCounter()
locks = ReplLockManager(autoUnlockTime=10)
others = ["127.0.0.1:4322", "127.0.0.1:4323"]
node = SyncObj("127.0.0.1:4321", others, consumers=[config, reports, locks])
node.waitReady()

config.set("port", "80", sync=True)
print(config.get("port"))
reports.inc(sync=True)

if locks.tryAcquire("nightly", sync=True):
    try:
        print("one process at a time")
    finally:
        locks.release("nightly", sync=True)
node.destroy()
