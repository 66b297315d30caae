"""For each invariant that random runs seldom reach, the situation that puts it to the test."""

from __future__ import annotations

import random
import tempfile
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from twisted.application.service import Service
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from raft.coordination import HistoryGone, SingletonService
from raft.core.server import Options
from raft.node.bounds import Bounds
from raft.testing import InProcessCluster
from raft.testing.cluster.world import NeverHappened, Outcome
from tests.coordination.audit import Audit
from tests.simulators.whole.entropy import Entropy

SCENES: dict[str, Callable[[Audit], None]] = {}


def scene(*sizes: int, **settings: Any) -> Callable[[Any], None]:
    """Register a function under the name of its invariant; it returns whether that held."""

    def register(play: Any) -> None:
        name = play.__name__.replace("_", "-")

        def staged(audit: Audit) -> None:
            for nodes in sizes or (3,):
                own = Audit()
                own.broken = audit.broken
                with (
                    Entropy(random.Random(0)).installed(),
                    InProcessCluster(own.machine, nodes=nodes, **settings) as cluster,
                ):
                    own.expect(name, play(cluster, own))

        SCENES[name] = staged

    return register


def happens(cluster: Any, condition: Callable[[], object], seconds: float) -> bool:
    with suppress(NeverHappened):
        cluster.until(condition, seconds)
    return bool(condition())


def follower(cluster: Any) -> str:
    return next(id for id in cluster.nodes if id != cluster.leader)


def transfer_leadership(cluster: Any, to: str) -> None:
    cluster.run(cluster.nodes[cluster.leader].transfer_leadership(to))


def collected(iterator: Any) -> list[Any]:
    """Return a list that gets all that `iterator` yields, and a gap."""
    found: list[Any] = []

    async def collect() -> None:
        try:
            async for each in iterator:
                found.append(each)
        except HistoryGone as error:
            found.append(error)

    Deferred.fromCoroutine(collect())
    return found


class Child(Service):
    """Is in `active` from its start to the end of its stop."""

    def __init__(self, active: list[Any], clock: Any, stop_seconds: float = 0.0) -> None:
        self.active, self.clock, self.stop_seconds = active, clock, stop_seconds

    def startService(self) -> None:
        self.active.append(self)

    def stopService(self) -> Any:
        return deferLater(self.clock, self.stop_seconds, self.active.remove, self)


def singletons(cluster: Any, stop_seconds: float, **named: Any) -> tuple[list[Any], Any, Any]:
    """Start two; return the active children, the first one's coordination, and both services."""
    active: list[Any] = []
    clients, services = [cluster.coordination(), cluster.coordination()], []
    for coordination in clients:
        services.append(
            SingletonService(
                Child(active, coordination.clock, stop_seconds), coordination, "s", **named
            )
        )
        services[-1].startService()
        cluster.advance(0.2)
    assert services[0].hold
    return active, clients[0], services


@scene()
def time_not_faster(cluster: Any, audit: Audit) -> bool:
    coordination, first = cluster.coordination(), cluster.leader
    cluster.advance(10)
    transfer_leadership(cluster, follower(cluster))
    begun = cluster.seconds
    cluster.run(coordination.set("k", 1))
    time = audit.last.head.time
    transfer_leadership(cluster, first)
    cluster.run(coordination.set("k", 2))
    return audit.last.head.time - time <= cluster.seconds - begun


@scene()
def token_across_lives(cluster: Any, audit: Audit) -> bool:
    def token(cluster: Any) -> int:
        return cluster.run(cluster.coordination().lock("l").acquire(), 5).token

    tokens = [token(cluster)]
    with tempfile.TemporaryDirectory() as directory:
        cluster.run(cluster.client().backup(f"{directory}/b"))
        date = cluster.date
        # The first run is the longer one, so that its indexes are the higher ones.
        for writes in (20, 0):
            with InProcessCluster() as another:
                another.date = date
                another.run(another.client().restore(f"{directory}/b"))
                coordination = another.coordination()
                for number in range(writes):
                    another.run(coordination.set("k", number))
                tokens.append(token(another))
                date = another.date
    return tokens[0] < tokens[1] < tokens[2] < 2**53


@scene()
def no_early_end(cluster: Any, audit: Audit) -> bool:
    coordination = cluster.coordination()
    lease = cluster.run(coordination.lock("l").acquire()).lease
    audit.owners = lambda: [lease]
    cluster.until(lambda: audit.counts["renew"])
    cluster.pause(coordination)
    cluster.advance(4)
    cluster.heal()
    cluster.run(lease.renewed)
    cluster.cut_off(coordination)
    return happens(cluster, lambda: audit.counts["expiry"], 12)


@scene()
def fenced_effects(cluster: Any, audit: Audit) -> bool:
    one, other = cluster.coordination(2), cluster.coordination()
    old = cluster.run(one.lock("l").acquire())
    cluster.pause(one)
    new = cluster.run(other.lock("l").acquire())
    cluster.run(other.commit([new.proof], [["set", "by", "new"]]))
    cluster.heal()
    cluster.run(one.commit([old.proof], [["set", "by", "old"]]))
    return cluster.run(one.get("by")).value == "new" and new.token > old.token


@scene()
def no_ghost(cluster: Any, audit: Audit) -> bool:
    coordination = cluster.coordination()
    cluster.run((lease := coordination.lease()).open())
    Outcome(coordination.lock("l", lease=lease).acquire()).deferred.cancel()
    cluster.advance(1)
    return audit.counts["acquire"] == 1 and not audit.last.places


@scene(1)
def cancel_leaves_nothing(cluster: Any, audit: Audit) -> bool:
    coordination = cluster.coordination(3)
    cluster.run(coordination.lock("l").acquire())
    requests = [Outcome(coordination.lock("l").acquire()), Outcome(coordination.queue("q").get())]
    cluster.until(lambda: audit.last.takers)
    cluster.crash("n1")
    for request in requests:
        request.deferred.cancel()
    cluster.advance(8)
    cluster.restart("n1")
    cluster.advance(4)
    return len(audit.last.places) == 1 and not audit.last.takers


@scene()
def elections_cost_nothing(cluster: Any, audit: Audit) -> bool:
    client = cluster.client()
    lease = cluster.run(client.write(["lease", 2]))
    cluster.advance(1.9)
    cluster.crash(cluster.leader)
    cluster.until(lambda: cluster.leader)
    cluster.advance(0.6)
    return cluster.run(client.write(["renew", [lease]])) == [True]


@scene()
def elections_do_not_feed(cluster: Any, audit: Audit) -> bool:
    cluster.run(cluster.client().write(["lease", 10]))
    for _ in range(3):
        # The audited subclass counts as hand-written, and so would report its idle time.
        for node in cluster.nodes.values():
            node.components.reports.idle = lambda: None
        cluster.advance(8)
        cluster.crash(leader := cluster.leader)
        cluster.restart(leader)
    return not audit.last.leases


@scene(1, 3)
def stall_forgiven(cluster: Any, audit: Audit) -> bool:
    coordination = cluster.coordination()
    hold = cluster.run(coordination.lock("l").acquire())
    cluster.advance(3)
    for id in cluster.nodes:
        cluster.pause(id)
    cluster.cut_off(coordination)
    cluster.advance(60)
    for node in cluster.nodes.values():
        node.reactor.resume()
    cluster.advance(0.2)
    cluster.heal()
    cluster.advance(4)
    return not hold.lease.is_lost and hold.lease.seconds_left > 0


@scene()
def watch_complete(cluster: Any, audit: Audit) -> bool:
    coordination = cluster.coordination()
    received = collected(cluster.coordination().watch("a/", after=0))
    for id in list(cluster.nodes):
        cluster.crash(id)
        for number in range(5):
            coordination.set(f"a/{number}", id)
        cluster.advance(2)
        cluster.restart(id)
    cluster.advance(3)
    audit.watched("watch-complete", "a/", (0, 999), [(c.revision, c.items) for c in received])
    return len(received) == 15


@scene(
    bounds=Bounds(trailing_entries=0, trailing_bytes=0), options=Options(election_timeout_seconds=3)
)
def watch_after_snapshot(cluster: Any, audit: Audit) -> bool:
    coordination, node = cluster.coordination(), cluster.nodes[follower(cluster)]
    hold = cluster.run(coordination.lock("l").acquire())
    cluster.advance(0.2)
    received = Outcome(node.wait(["changes", "k", 0, 9], 60))
    freed = Outcome(node.wait(["holders", "l", hold.token], 60))
    cluster.advance(0.2)
    for socket in list(node.reactor.sockets):
        socket.loseConnection()
    cluster.cut_off(node.id)
    cluster.run(hold.release())
    for key in "klm":
        cluster.run(coordination.set(key, 1))
        cluster.run(cluster.nodes[cluster.leader].take_snapshot())
    cluster.heal()
    cluster.until(lambda: node.replica.copied_index)
    are_woken = happens(cluster, lambda: received.fired and freed.fired, 1)
    return are_woken and received.value[1][0][1] == [["k", 1]]


@scene()
def quiet_watch_lives(cluster: Any, audit: Audit) -> bool:
    coordination = cluster.coordination()
    cluster.run(cluster.client().write(["limits", {"history": 5}]))
    received = collected(coordination.watch("quiet"))
    for number in range(40):
        if number % 10 == 0:
            cluster.advance(0.4)
        coordination.set("loud", number)
    coordination.set("quiet", 1)
    cluster.until(lambda: received)
    return getattr(received[0], "items", None) == [("quiet", 1)]


@scene(1)
def quiet_watch_outlives_node(cluster: Any, audit: Audit) -> bool:
    coordination, found = cluster.coordination(), []
    for limits in ({"history": 10}, {"history": 1000, "history_bytes": 1000}):
        cluster.run(cluster.client().write(["limits", limits]))
        received = collected(coordination.watch("quiet"))
        for _ in range(15):
            cluster.advance(0.1)
            coordination.set("loud", bytes(100))
        cluster.advance(0.1)
        cluster.crash("n1")
        cluster.restart("n1")
        cluster.run(coordination.set("quiet", 1))
        cluster.until(received.__len__)
        found.append(getattr(received[0], "items", None))
    return found == [[("quiet", 1)]] * 2


@scene()
def leader_not_older(cluster: Any, audit: Audit) -> bool:
    election = cluster.coordination().election("e")
    old = cluster.run(election.lead("old").acquire())
    cluster.advance(0.2)
    for socket in cluster.nodes[follower(cluster)].reactor.sockets:
        socket.pauseProducing()
    cluster.run(old.release())
    cluster.run(election.lead("new").acquire())
    received = [collected(cluster.coordination().election("e").follow()) for _ in range(30)]
    cluster.advance(0.5)
    return all([leader.value for leader in each] == ["new"] for each in received)


@scene()
def no_herd(cluster: Any, audit: Audit) -> bool:
    coordination = cluster.coordination()
    hold = cluster.run(coordination.lock("l").acquire())
    waiting = [Outcome(coordination.lock("l").acquire()) for _ in range(10)]
    waiting += [Outcome(coordination.queue("q").get()) for _ in range(10)]
    cluster.advance(0.5)
    looked = audit.counts["looked"]
    hold.release()
    coordination.queue("q").put(1)
    cluster.advance(0.5)
    return audit.counts["looked"] - looked == sum(each.fired for each in waiting) == 2


@scene()
def one_singleton(cluster: Any, audit: Audit) -> bool:
    active, first, services = singletons(cluster, 1.9)
    cluster.cut_off(first)
    cluster.until(lambda: services[1].hold)
    return len(active) == 1


@scene()
def singleton_returns(cluster: Any, audit: Audit) -> bool:
    _, first, services = singletons(cluster, 0.0)
    cluster.advance(2)
    cluster.crash(first)
    cluster.advance(8.5)
    cluster.pause(cluster.leader)
    # What is left of the lease, and the time to find that a leader hangs.
    return happens(cluster, lambda: services[1].hold, 1.5 + 4)


@scene()
def idle_is_free(cluster: Any, audit: Audit) -> bool:
    coordination = cluster.coordination()
    cluster.run(coordination.lock("l").run(coordination.set, "k", 1))
    cluster.run(coordination.close())
    collected(cluster.coordination().watch("k"))
    cluster.advance(0.5)
    replica = cluster.nodes[cluster.leader].replica
    before = replica.last_applied
    cluster.advance(15)
    return replica.last_applied == before
