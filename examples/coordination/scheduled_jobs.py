"""A timer puts jobs, and a worker does three of them: python scheduled_jobs.py ADDRESS..."""

import sys

from raft.blocking import BlockingCoordination

with BlockingCoordination(sys.argv[1:]) as c:
    # The sixth field, in front, is the second: this timer runs in each one.
    c.schedule(
        "greet", cron="* * * * * *", zone="Europe/Berlin", operation=["put", "jobs", "hello"]
    )
    for _ in range(3):
        with c.queue("jobs").get() as item:  # an exception gives it back
            _, (count, _) = c.commit([], [["add", "greetings", 1], item.finish])
            print(item.value, count)
    c.unschedule("greet")
