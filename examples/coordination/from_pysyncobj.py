"""Each comment is PySyncObj, and below it the same here: python from_pysyncobj.py ADDRESS...

A class of your own with @replicated methods becomes a `Durable`: see ../booking/hall.py.
"""

import sys

from raft.blocking import BlockingCoordination

# SyncObj(me, partners, consumers=[ReplDict(), ReplCounter(), ReplQueue(), ReplLockManager(10)])
with BlockingCoordination(sys.argv[1:], lease_seconds=10, timeout_seconds=30) as c:
    # values.set("size", 3, sync=True); values.get("size"), which reads the local copy
    c.set("size", 3)
    if entry := c.get("size"):
        print(entry.value)

    # counter.add(2, sync=True)
    print(c.counter("size").add(2))

    # queue.put("job", sync=True); queue.get(sync=True), after which a crash loses the job
    c.queue("todo").put("job")
    with c.queue("todo").get() as item:
        print(item.value)

    # if locks.tryAcquire("cleanup", sync=True): ...; locks.release("cleanup")
    if hold := c.lock("cleanup").try_acquire():
        with hold:
            print("locked")
