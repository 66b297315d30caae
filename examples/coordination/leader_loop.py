"""A LoopingCall that runs only in the leader: python leader_loop.py ADDRESS...

Start it twice. Each process leads for three beats, and then lets the next one lead.
"""

import os
import sys

from twisted.internet import task
from twisted.internet.defer import Deferred

from raft import RaftClient
from raft.coordination import Coordination


def beat_three_times() -> Deferred[object]:
    beats = iter(range(1, 4))

    def beat() -> None:
        print("beat", number := next(beats), flush=True)
        if number == 3:
            loop.stop()

    def stopped(result: object) -> object:
        if loop.running:  # `run` cancels the Deferred if the leadership is in doubt
            loop.stop()
        return result

    loop = task.LoopingCall(beat)
    return loop.start(0.2).addBoth(stopped)


async def main(_reactor: object, *addresses: str) -> None:
    client = RaftClient(addresses, timeout_seconds=30)
    async with Coordination(client) as coordination:
        await coordination.election("beat").lead(os.getpid()).run(beat_three_times)
    await client.close()


task.react(main, sys.argv[1:])
