"""Change keys, and see each change: python watched_keys.py ADDRESS..."""

import sys

from raft.blocking import BlockingCoordination

with BlockingCoordination(sys.argv[1:]) as c, c.watch("shop/") as watch:
    revision = c.set("shop/stock", 5)
    sale = [["add", "shop/stock", -1], ["set", "shop/reserved", "ann", {"ttl": 1}]]
    for _attempt in range(2):
        sold, _ = c.commit([["revision", "shop/stock", "==", revision]], then=sale)
        print("sold" if sold else "the stock has changed")
    for _change in range(3):
        print(next(watch).items)
