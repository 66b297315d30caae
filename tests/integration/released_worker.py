"""Use each kind of recipe once: `python released_worker.py ADDRESS...`, with any release."""

import sys
from datetime import UTC, datetime

from raft.blocking import BlockingCoordination

with BlockingCoordination(sys.argv[1:], timeout_seconds=30) as c, c.watch("told") as watch:
    c.schedule("released once", at=datetime.now(UTC), operation=["put", "released", "job"])
    with c.lock("released") as hold, c.queue("released").get(timeout=30) as item:
        c.commit([hold.proof], [["set", "told", item.value], item.finish])
    print(next(watch).items)
