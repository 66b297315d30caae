"""One embedded node with the class of `pysyncobj_node.py` as a `Durable` one, under the same load.

`python durable_node.py OUTSTANDING VALUE_BYTES WARM_UP SECONDS CONFIG`
"""

from __future__ import annotations

import json
import sys
import time
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

from pysyncobj_node import Load
from twisted.internet.task import deferLater, react
from twisted.internet.threads import deferToThread

from raft import make_node
from raft.objects import DeferredProxy, Durable, Table, command


class Store(Durable):
    values: Table[str, str]

    @command
    def put(self, key: str, value: str) -> None:
        self.values[key] = value


class RemoteStore(DeferredProxy, Store): ...


async def main(reactor: Any) -> None:
    """Measure a turn for each line of input, if this node leads."""
    outstanding, value_bytes, warm_up, seconds = map(float, sys.argv[1:5])
    (node := make_node(sys.argv[5], machine=Store())).startService()
    store = RemoteStore(node).using(timeout=30)

    def put(key: str, value: str, callback: Callable[[object, object], None]) -> None:
        store.put(key, value).addBoth(lambda failure: callback(None, failure))

    while await deferToThread(sys.stdin.readline):
        if await node.when_leader(30) == node.id:
            await store.put("", "")
            begin = time.perf_counter() + warm_up
            load = Load(SimpleNamespace(put=put), int(value_bytes), begin, begin + seconds)
            for _ in range(int(outstanding)):
                load.issue()
            await deferLater(reactor, warm_up + seconds)
            # The writes in flight must not run into the other system's turn.
            await store.put("", "")
            print(json.dumps(load.told(seconds)), flush=True)


if __name__ == "__main__":
    react(main)
