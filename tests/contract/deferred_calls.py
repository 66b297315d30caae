"""How to call each public callable that returns a Deferred, and what it must fire with."""

from __future__ import annotations

from collections.abc import Callable
from datetime import timedelta
from functools import cached_property, partial
from itertools import count
from operator import attrgetter
from pathlib import Path
from typing import Any
from unittest.mock import DEFAULT, patch

import pytest_twisted
from attrs import frozen
from twisted.application.service import Service
from twisted.internet.defer import CancelledError, gatherResults
from twisted.internet.task import deferLater

import raft
from raft import Member, OpenedSession, SavedSession
from raft.coordination import CoordinationMachine, Elected, Hold, Item, KeyEntry, SingletonService
from raft.errors import NotAppended, OutcomeUnknown, Refused
from raft.formats.backup_file import Backup, BackupMeta
from raft.interfaces import Indexed
from raft.node import registry
from raft.objects import Change, DeferredProxy, Durable, command, query
from raft.testing import InProcessCluster

CANCELLED = (CancelledError,)
SAYS_OUTCOME = (NotAppended, OutcomeUnknown)
"""A cancelled write says whether it may have been applied."""

NODE_FILE = """
node = {id = "a", cluster = "test", data_directory = "data"}
listen = {peers = "unix:/peers", clients = "unix:/clients"}
"""
SET, GET = ["set", "k", 1], ["get", "k"]


class Tally(Durable):
    total: int = 0

    @command
    def add(self) -> int:
        self.total += 1
        return self.total

    @query
    def get(self) -> int:
        return self.total


class RemoteTally(DeferredProxy, Tally): ...


class SlowToStop(Service):
    def __init__(self, clock: Any) -> None:
        self.clock = clock

    def stopService(self) -> Any:
        return deferLater(self.clock, 0.01)


class Scene:
    """Three simulated nodes, and helpers that prepare a call.

    Attributes:
        triggers: what must happen once a call has begun, so that it fires.
    """

    machine: type = CoordinationMachine

    def __init__(self, directory: Path) -> None:
        self.directory, self.numbers = directory, count()
        self.triggers: list[Callable[[], object]] = []
        self.cluster = InProcessCluster(self.machine)
        self.run, self.advance = self.cluster.run, self.cluster.advance

    def close(self) -> None:
        self.cluster.close()

    def name(self) -> str:
        return f"name{next(self.numbers)}"

    def path(self) -> str:
        return str(self.directory / self.name())

    def then(self, trigger: Callable[[], object], call: Any) -> Any:
        self.triggers.append(trigger)
        return call

    @property
    def node(self) -> Any:
        return self.cluster.nodes[self.cluster.leader]

    @property
    def follower(self) -> Any:
        return next(each for each in self.cluster.nodes.values() if each is not self.node)

    @cached_property
    def client(self) -> Any:
        client = self.cluster.client()
        self.run(client.open_session())
        return client

    @cached_property
    def co(self) -> Any:
        return self.cluster.coordination()

    def lease(self) -> Any:
        self.run((lease := self.co.lease()).open())
        return lease

    def hold(self) -> Hold:
        return self.run(self.co.lock(self.name(), lease=self.lease()).acquire())

    def queue(self, items: int = 0) -> Any:
        queue = self.co.queue(self.name())
        for _ in range(items):
            self.run(queue.put("job"))
        return queue

    def item(self) -> Item:
        return self.run(self.queue(1).get())

    def key(self) -> str:
        self.run(self.co.set(key := self.name(), 1))
        return key

    def election(self) -> Any:
        self.run((election := self.co.election(self.name())).lead().acquire())
        return election

    def leading(self) -> raft.LeaderService:
        node = self.cluster.nodes[self.cluster.leader]
        service = raft.LeaderService(node, SlowToStop(node.reactor))
        service.startService()
        return service

    def singleton(self) -> SingletonService:
        service = SingletonService(SlowToStop(self.co.clock), self.co, self.name())
        service.startService()
        self.cluster.until(lambda: service.hold)
        return service

    def session(self) -> bytes:
        return self.run(self.node.open_session()).id

    def backup(self) -> str:
        self.run(self.client.backup(path := self.path()))
        return path

    def learner(self) -> Member:
        """Demote a follower, and return it as a voter."""
        member = self.node.context.server.configuration.member(self.follower.id)
        self.run(self.node.set_configuration([Member(member.id, voter=False)]))
        return member

    def absent(self) -> Member:
        return Member(self.name(), "", f"tcp:127.0.0.1:{next(self.numbers) + 1}")

    def replacing(self, via: Any) -> Any:
        new = self.learner()
        old = next(id for id in self.cluster.nodes if id not in (new.id, self.node.id))
        return partial(via.replace, old, new)

    def unanswered(self) -> list[Any]:
        """Return a query that waits until a key is set, which happens once the call has begun."""
        key, revision = self.name(), self.run(self.client.read(["usage"]))["revision"]
        return self.then(lambda: self.co.set(key, 1), ["changes", key, revision, 10])


class DurableScene(Scene):
    machine = Tally

    def changing(self, via: Any) -> Any:
        proxy = RemoteTally(via)
        return self.then(proxy.add, partial(proxy.next_change, self.run(proxy.next_change())))


class RealScene(Scene):
    """One node on the real reactor, for what takes no other."""

    def __init__(self, directory: Path) -> None:
        from twisted.internet import reactor

        self.directory, self.numbers, self.triggers = directory, count(), []
        self.reactor, self.run = reactor, pytest_twisted.blockon
        self.others = set(registry.nodes)

    def advance(self, seconds: float) -> None:
        self.run(deferLater(self.reactor, min(seconds, 0.002)))

    def close(self) -> None:
        self.run(gatherResults([raft.stop_node(id) for id in set(registry.nodes) - self.others]))

    def started(self) -> str:
        return self.run(raft.test_cluster(size=1))[0]

    @cached_property
    def pair(self) -> Any:
        return raft.leader(self.started())

    def starting(self) -> Any:
        settings = raft.NodeSettings(name := self.name(), self.path(), "tcp:0:interface=127.0.0.1")
        return partial(raft.start_node, name, settings)

    def ordered(self) -> raft.OrderedServices:
        SlowToStop(self.reactor).setServiceParent(services := raft.OrderedServices())
        return services

    def process(self) -> raft.NodeProcess:
        """Return one with a running child. The test's process keeps its signals and limits."""
        (file := Path(f"{self.path()}.toml")).write_text(NODE_FILE)
        kept = dict.fromkeys(
            ("defer_stop_signals", "allow_open_files", "reuse_large_buffers"), DEFAULT
        )
        with patch.multiple("raft.tap", **kept):
            process = raft.NodeProcess(file)
        SlowToStop(self.reactor).setServiceParent(process)
        process._start_children(None)
        return process


@frozen
class Row:
    """One way to call a callable.

    Attributes:
        prepare: takes a scene, and returns the call without making it.
        expected: the class of the result, or of the error.
        cancelled: the errors of a call that is cancelled before it has fired.
        is_once: whether a repetition of the call may have another result.
        is_last: whether the call uses up its scene.
    """

    prepare: Callable[[Any], Callable[[], Any]]
    expected: type
    cancelled: tuple[type, ...] = CANCELLED
    is_once: bool = False
    is_last: bool = False
    scene: type[Scene] = Scene


def method(path: str, *args: object, **named: object) -> Callable[[Any], Any]:
    """Prepare a method of a scene's attribute. A callable argument is given the scene."""

    def prepare(scene: Any) -> Any:
        given = [each(scene) if callable(each) else each for each in args]
        return partial(attrgetter(path)(scene), *given, **named)

    return prepare


def rows_of_both(via: str) -> dict[str, Row]:
    """Return the rows of the methods that a client and a node share."""

    def of(name: str, *args: object, **named: object) -> Any:
        return method(f"{via}.{name}", *args, **named)

    return {
        "write": Row(of("write", SET), int, SAYS_OUTCOME),
        "write_indexed": Row(of("write_indexed", SET), Indexed, SAYS_OUTCOME),
        "write_many": Row(of("write_many", [SET] * 7), list),
        "read": Row(of("read", ["usage"]), dict),
        "read local": Row(of("read", ["usage"], consistency="local"), dict),
        "read_indexed": Row(of("read_indexed", GET), Indexed),
        "wait": Row(of("wait", Scene.unanswered), list),
        "get_entry": Row(of("get_entry", 1), dict),
        "get_entry of a later one": Row(of("get_entry", 999), Refused),
        "transfer_leadership": Row(of("transfer_leadership"), str, is_once=True, is_last=True),
        "set_configuration": Row(of("set_configuration", lambda s: [s.learner()]), NONE, **CHANGE),
        "add": Row(of("add", Scene.learner), NONE, **CHANGE),
        "add_learner": Row(of("add_learner", Scene.absent), NONE, **CHANGE),
        "promote": Row(of("promote", lambda s: s.learner().id), NONE, **CHANGE),
        "remove": Row(of("remove", lambda s: s.follower.id), NONE, **CHANGE),
        "replace": Row(lambda s: s.replacing(getattr(s, via)), NONE, **CHANGE),
        "restore": Row(of("restore", Scene.backup, replace=True), int, **CHANGE),
        "skip": Row(of("skip", 1), Refused),
        "finalize_upgrade": Row(of("finalize_upgrade"), bool),
    }


NONE = type(None)
CHANGE: dict[str, Any] = {"is_once": True, "is_last": True}

CLIENT = rows_of_both("client") | {
    "leader": Row(method("client.leader"), tuple),
    "status": Row(method("client.status"), dict),
    "leader_status": Row(method("client.leader_status"), dict),
    "take_snapshot": Row(method("client.take_snapshot", "n1"), int),
    "backup": Row(method("client.backup", Scene.path), Backup, is_once=True),
    "open_session": Row(lambda s: s.cluster.client().open_session, SavedSession),
    "close": Row(method("client.close"), NONE, is_last=True),
}


def without_leader(scene: Scene) -> Any:
    follower = scene.follower
    scene.cluster.crash(scene.node.id)
    scene.cluster.until(lambda: follower.leader() is None)
    return follower.when_leader


def ending(scene: Scene) -> Any:
    node = scene.follower
    return scene.then(node.stopService, lambda: node.ended)


def numbered(scene: Scene) -> Any:
    numbering = raft.Numbering(scene.run(scene.node.open_session()))
    return lambda: scene.follower.write_anywhere(SET, 3.0, numbering.next())


NODE = rows_of_both("node") | {
    "write_once": Row(method("follower.write_once", SET), int, SAYS_OUTCOME),
    "write_anywhere": Row(numbered, int, SAYS_OUTCOME),
    "write_many on a follower": Row(method("follower.write_many", [SET] * 7), list),
    "read with retry": Row(method("follower.read", ["usage"], retry=True), dict),
    "open_session": Row(method("node.open_session"), OpenedSession, SAYS_OUTCOME),
    "keep_sessions": Row(method("node.keep_sessions", lambda s: [s.session()]), list, SAYS_OUTCOME),
    "close_sessions": Row(
        method("node.close_sessions", lambda s: [s.session()]), list, SAYS_OUTCOME
    ),
    "when_leader": Row(without_leader, str, is_last=True),
    "when_ready": Row(lambda s: without_leader(s).__self__.when_ready, NONE, is_last=True),
    "take_snapshot": Row(lambda s: s.key() and s.node.take_snapshot, int),
    "backup": Row(method("node.backup", Scene.path), BackupMeta, is_once=True),
    "stopService": Row(method("node.stopService"), NONE, is_last=True),
    "ended": Row(ending, NONE, is_last=True),
}


def rows_of_function(function: Any, expected: type, cancelled: Any, *args: object) -> list[Row]:
    """Return the rows of a module-level function, for a local node and for a remote one."""
    here = Row(lambda s: partial(function, s.node, *args), expected, cancelled)
    remote = SAYS_OUTCOME if function is raft.write else CANCELLED
    there = Row(lambda s: partial(function, s.pair, *args), expected, remote, scene=RealScene)
    return [here, there]


FUNCTIONS = {
    f"{function.__name__} {where}": row
    for function, *rest in [
        (raft.write, object, SAYS_OUTCOME, SET),
        (raft.read, object, CANCELLED, GET),
        (raft.get_entry, dict, CANCELLED, 1),
        (raft.set_configuration, NONE, CANCELLED, []),
        (raft.open_session, OpenedSession, SAYS_OUTCOME),
        (raft.keep_sessions, list, SAYS_OUTCOME, [bytes(16)]),
        (raft.close_sessions, list, SAYS_OUTCOME, [bytes(16)]),
    ]
    for where, row in zip(["here", "there"], rows_of_function(function, *rest), strict=True)
} | {
    "start_node": Row(RealScene.starting, raft.RaftService, is_once=True, scene=RealScene),
    "stop_node": Row(lambda s: partial(raft.stop_node, s.started()), NONE, scene=RealScene),
    "test_cluster": Row(lambda _: partial(raft.test_cluster, size=1), tuple, scene=RealScene),
}


def of_lease(name: str) -> Callable[[Scene], Any]:
    def prepare(scene: Scene) -> Any:
        hold = scene.hold()
        return scene.then(hold.lease.abandon, partial(attrgetter(name), hold))

    return prepare


def uncertain(scene: Scene) -> Any:
    lease = scene.lease()
    return scene.then(lease.abandon, lease.when_uncertain)


def scheduling(scene: Scene, **when: object) -> Any:
    at = scene.cluster.date + timedelta(days=1)
    return partial(scene.co.schedule, "timer", at=at, operation=SET, **when)


RECIPES = {
    "Coordination.close": Row(lambda s: s.hold() and s.co.close, NONE, is_last=True),
    "Coordination.commit": Row(method("co.commit", [], [SET]), tuple, SAYS_OUTCOME),
    "Coordination.delete": Row(method("co.delete", Scene.key), bool, SAYS_OUTCOME),
    "Coordination.get": Row(method("co.get", Scene.key), KeyEntry),
    "Coordination.scan": Row(method("co.scan"), list),
    "Coordination.schedule": Row(scheduling, int, SAYS_OUTCOME),
    "Coordination.schedule by cron": Row(partial(scheduling, cron="0 9 * * *"), int, SAYS_OUTCOME),
    "Coordination.set": Row(method("co.set", "k", 1), int, SAYS_OUTCOME),
    "Coordination.unschedule": Row(method("co.unschedule", "timer"), bool, SAYS_OUTCOME),
    "Election.leader": Row(lambda s: s.election().leader, Elected),
    "Hold.lost": Row(of_lease("lost"), NONE),
    "Hold.release": Row(lambda s: s.hold().release, bool),
    "Hold.tell": Row(lambda s: partial(s.hold().tell, 1), NONE, SAYS_OUTCOME),
    "Item.back": Row(lambda s: s.item().back, bool, SAYS_OUTCOME),
    "Item.done": Row(lambda s: s.item().done, bool, SAYS_OUTCOME),
    "Item.extend": Row(lambda s: partial(s.item().extend, 9), bool, SAYS_OUTCOME),
    "Item.leave": Row(lambda s: s.item().leave, object),
    "Lease.end": Row(lambda s: s.lease().end, bool),
    "Lease.lost": Row(of_lease("lease.lost"), NONE),
    "Lease.open": Row(lambda s: s.co.lease().open, NONE),
    "Lease.renewed": Row(lambda s: partial(getattr, s.lease(), "renewed"), NONE),
    "Lease.when_uncertain": Row(uncertain, NONE),
    "Lock.acquire": Row(lambda s: s.co.semaphore(s.name(), 2).acquire, Hold),
    "Lock.run": Row(lambda s: partial(s.co.lock(s.name()).run, int), int),
    "Lock.try_acquire": Row(lambda s: s.co.semaphore(s.name(), 2).try_acquire, Hold),
    "SharedCounter.add": Row(lambda s: s.co.counter("n").add, int, SAYS_OUTCOME),
    "SharedCounter.get": Row(lambda s: s.co.counter("n").get, int),
    "SingletonService.stopService": Row(lambda s: s.singleton().stopService, NONE),
    "WorkQueue.counts": Row(lambda s: s.queue().counts, dict),
    "WorkQueue.drop": Row(lambda s: partial(s.queue().drop, 1), bool, SAYS_OUTCOME),
    "WorkQueue.failed": Row(lambda s: s.queue().failed, list),
    "WorkQueue.get": Row(lambda s: s.queue(2).get, Item),
    "WorkQueue.put": Row(lambda s: partial(s.queue().put, 1), int, SAYS_OUTCOME),
    "WorkQueue.retry": Row(lambda s: partial(s.queue().retry, 1), bool, SAYS_OUTCOME),
    "LeaderService.stopService": Row(lambda s: s.leading().stopService, NONE),
    "NodeProcess.stopService": Row(lambda s: s.process().stopService, NONE, scene=RealScene),
    "OrderedServices.stopService": Row(lambda s: s.ordered().stopService, NONE, scene=RealScene),
}


def rows_of_proxy(via: str) -> dict[str, Row]:
    row = partial(Row, scene=DurableScene)
    return {
        f"command by a {via}": row(lambda s: RemoteTally(getattr(s, via)).add, int, SAYS_OUTCOME),
        f"query by a {via}": row(lambda s: RemoteTally(getattr(s, via)).get, int),
        f"next_change by a {via}": row(lambda s: s.changing(getattr(s, via)), Change),
    }


PROXIES = rows_of_proxy("client") | rows_of_proxy("follower")

ROWS = {
    **{f"RaftClient.{name}": row for name, row in CLIENT.items()},
    **{f"RaftService.{name}": row for name, row in NODE.items()},
    **{f"DeferredProxy.{name}": row for name, row in PROXIES.items()},
    **FUNCTIONS,
    **RECIPES,
}
"""Each key is a callable's qualified name, and may go on after a space."""
