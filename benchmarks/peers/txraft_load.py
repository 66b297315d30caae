"""Starts three txraft nodes, and measures one turn of load for each line on standard input.

`python txraft_load.py WORKLOAD OUTSTANDING VALUE_BYTES WARM_UP SECONDS DIRECTORY`

The result of a turn with an election or a failed operation has the key `disturbed`.
"""

from __future__ import annotations

import json
import sys
from pathlib import Path
from typing import Any

from twisted.internet.defer import FirstError
from twisted.internet.task import deferLater, react
from twisted.internet.threads import deferToThread

from raft.errors import RaftError
from raft.tools.bench.clusters import LocalCluster
from raft.tools.bench.plan import Plan, Task
from raft.tools.bench.workloads import chosen


async def main(reactor: Any) -> None:
    """Run until standard input ends."""
    name, outstanding, value_bytes, warm_up, seconds, directory = sys.argv[1:]
    (workload,) = chosen([name], [int(outstanding)], [int(value_bytes)])
    task = Task(reactor, Path(directory), workload, Plan(), lambda _: None)
    async with LocalCluster(task) as cluster:
        while await deferToThread(sys.stdin.readline):
            try:
                # The code of `--against` may be that of 0.5, whose load stays with one leader.
                if hasattr(cluster, "find_leader"):
                    await cluster.find_leader()
                await cluster.start_load(*workload.points()[0])
                await deferLater(reactor, float(warm_up))
                row = await cluster.measured(float(seconds))
            except (RaftError, FirstError) as error:
                row = {"disturbed": str(error)}
            await cluster.stop_load()
            if row.get("elections") or row.get("failures"):
                row["disturbed"] = f"elections: {row['elections']}, failures: {row['failures']}"
            print(json.dumps(row), flush=True)


if __name__ == "__main__":
    react(main)
