"""A lock passes on, and its former holder can do no harm: python fenced_lock.py ADDRESS..."""

import sys

from raft.blocking import BlockingCoordination

with BlockingCoordination(sys.argv[1:]) as c:
    lease = c.lease(seconds=3)
    first = c.lock("invoices", lease=lease).acquire()
    print("free while it is held:", c.lock("invoices").try_acquire() is not None)

    lease.abandon()  # no more renewals, as if the holder's process were paused
    with c.lock("invoices") as second:  # waits until the cluster has ended that lease
        print("larger fencing token:", second.token > first.token)
        for name, hold in [("second", second), ("first", first)]:
            written, _ = c.commit([hold.proof], then=[["set", "invoices/by", name]])
            print(f"the {name} holder may write:", written)
