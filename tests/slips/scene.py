"""The names that the expressions of the table of slips may use."""

import asyncio
import inspect
from contextlib import ExitStack, closing
from functools import cache

from twisted.application.service import Service
from twisted.internet.defer import Deferred

import raft
import raft.api
from raft import aio, blocking, coordination, objects, testing, worker
from raft.codec import PLAIN, Codec
from raft.coordination import CoordinationMachine
from raft.machines.kv import KeyValueStore
from tests.slips.calls import DATE

MODULES = raft, aio, blocking, coordination, objects, testing, worker
CONSTANTS = {
    **{each.__name__.rpartition(".")[2]: each for each in MODULES},
    **{each.__name__: each for each in (Service, Codec, CoordinationMachine, KeyValueStore)},
    "__name__": __name__,
    "SET": ["set", "k", 1],
    "GET": ["get", "k"],
    "ID": "n1",
    "PLAIN": PLAIN,
    "DATE": DATE,
    "NEW": raft.Member("n2", peer_address="tcp:127.0.0.1:7002"),
}


class Empty(objects.Durable):
    total: int = 0


def handle(job: blocking.BlockingItem[int]) -> None: ...


def working():
    made = worker.Worker()
    made.handler("q")(handle)
    return made


def served(decorator):
    def nightly(self) -> None: ...

    kind = type("Scheduled", (Empty,), {"nightly": decorator(nightly)})
    testing.InProcessCluster(kind, nodes=1).close()


async def _awaited(work):
    return await work


async def _first(changes):
    return await anext(aiter(changes))


class Scene(ExitStack):
    """A simulated node, with a client and a coordination of one flavour."""

    def __init__(self, flavour, directory):
        super().__init__()
        self.flavour, self.directory = flavour, directory
        self.cluster = cluster = self.enter_context(closing(testing.InProcessCluster(nodes=1)))
        self.client = cluster.async_client() if flavour == "asyncio" else cluster.client()
        self.co = {
            "twisted": cluster.coordination,
            "asyncio": lambda: aio.AsyncCoordination(self.client),
            "blocking": cluster.blocking_coordination,
        }[flavour]()

    def run(self, result):
        if isinstance(result, Deferred):
            return self.cluster.run(result)
        return asyncio.run(_awaited(result)) if inspect.isawaitable(result) else result

    def first(self, watch):
        if self.flavour == "blocking":
            return next(iter(watch))
        work = _first(watch)
        return self.run(Deferred.fromCoroutine(work) if self.flavour == "twisted" else work)

    def item(self):
        self.run(self.co.queue("q").put(1))
        return self.run(self.co.queue("q").get())

    def settings(self, **more):
        return raft.NodeSettings("a", f"{self.directory}/d", f"unix:{self.directory}/p", **more)

    def names(self):
        node, path = self.cluster.nodes["n1"], self.directory
        listen = f'[listen]\npeers = "unix:{path}/p"\nclients = "unix:{path}/c"\n'
        config = path / "n.toml"
        config.write_text(f'[node]\nid = "a"\ncluster = "c"\ndata_directory = "d"\n{listen}')
        own = "cluster client co run first item settings".split()
        return CONSTANTS | {
            **{each.__name__: each for each in (Empty, handle, working, served)},
            **{name: getattr(self, name) for name in own},
            "node": node,
            "FILE": f"{path}/f",
            "ADDRESS": f"unix:{path}/none",
            "CONFIG": config,
            "members": lambda: list(node.context.server.configuration.members),
            "held": lambda: self.run(self.co.lock("h").acquire()),
            "sim": cache(lambda: self.enter_context(closing(testing.SimCluster(KeyValueStore)))),
        }
