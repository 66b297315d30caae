"""Each comment is kazoo, and below it stands the same here: python from_kazoo.py ADDRESS..."""

import sys

from raft.blocking import BlockingCoordination

# zk = KazooClient(hosts); zk.start()
with BlockingCoordination(sys.argv[1:], timeout_seconds=30) as c:
    # zk.create("/app/colour", b"red", makepath=True)
    c.set("app/colour", "red")

    # value, stat = zk.get("/app/colour"); zk.set("/app/colour", b"green", version=stat.version)
    entry = c.get("app/colour")
    assert entry is not None
    c.commit([["revision", "app/colour", "==", entry.revision]], [["set", "app/colour", "green"]])

    # zk.DataWatch("/app/colour", changed), which may skip values
    print(next(c.watch("app/colour", after=entry.revision)).items)

    # zk.create("/workers/7", b"here", ephemeral=True); zk.get_children("/workers")
    with c.lease() as lease:
        c.set("workers/7", "here", lease=lease)
        print([key for key, _, _ in c.scan("workers/")])

    # with zk.Lock("/report"), and a listener for SUSPENDED and LOST
    with c.lock("report") as hold:
        hold.check()

    # with zk.Semaphore("/gpu", max_leases=4), zk.ReadLock("/map")
    with c.semaphore("gpu", 4), c.read_lock("map"):
        pass

    # zk.Election("/boss", "me").run(print, "leading")
    c.election("boss").lead("me").run(print, "leading")

    # queue = zk.LockingQueue("/mail"); queue.put(b"hello"); queue.get(); queue.consume()
    c.queue("mail").put("hello")
    with c.queue("mail").get() as item:
        print(item.value)
