"""What `enqueue`, `start_timer` and `using` accept, and what they refuse."""

from __future__ import annotations

import dataclasses
import json
from enum import Enum, StrEnum
from functools import partial

import pytest
from attrs import define, frozen

from raft.errors import BadCommand, BadConfiguration, CommandError, CommandFailed
from raft.interfaces import IStateMachine
from raft.objects import BlockingProxy, Coordinated, command
from raft.objects.frozen.values import BadValue, Use, flattener, plain_of
from raft.testing import InProcessCluster


class Name(StrEnum):
    MAIL = "mail"


@frozen
class Letter:
    text: str


@define
class Base(Coordinated):
    @command
    def remind(self, level: int = 1) -> None: ...


@define
class Office(Base):
    @command
    def receive(self, body: str) -> None:
        self.enqueue(Name.MAIL, json.loads(body))

    @command
    def remind(self, level: int = 1) -> None: ...

    @command
    def plan(self, how: str) -> None:
        calls = {
            "plain": self.remind,
            "keyword": partial(self.remind, level=2),
            "positional": partial(self.remind, 2),
            "inherited": super().remind,
            "foreign": Office().remind,
        }
        self.start_timer(Name.MAIL, 60, calls[how])


class RemoteOffice(BlockingProxy, Office): ...


@pytest.fixture
def cluster():
    with InProcessCluster(Office, nodes=1) as cluster:
        yield cluster


@pytest.mark.parametrize("job", [Letter("a"), [1, {"letter": Letter("a")}], {Letter("a"): 1}])
def test_a_job_has_no_records(job):
    with pytest.raises(BadValue, match=r"must be a plain value.*the fields of Letter"):
        plain_of(job, "a job", 9)


def test_a_job_nests_as_deeply_as_one_from_a_client(cluster):
    office, queue = RemoteOffice(cluster), cluster.blocking_coordination().queue("mail")
    deepest = "[" * 31 + "]" * 31
    queue.put(json.loads(deepest))
    office.receive(deepest)
    with pytest.raises(BadCommand, match="nest deeper"):
        queue.put([json.loads(deepest)])
    with pytest.raises(CommandFailed, match="BadValue"):
        office.receive(f"[{deepest}]")
    assert sum(queue.counts().values()) == 2
    for _ in range(2):
        with queue.get() as job:
            assert job.value == json.loads(deepest)


def test_a_timer_takes_only_a_plain_command_of_its_object(cluster):
    office, machine = RemoteOffice(cluster), cluster.nodes["n1"].replica.machine
    for how in ("keyword", "positional", "inherited", "foreign"):
        with pytest.raises(CommandFailed, match="BadValue"):
            office.plan(how)
    assert machine.timer_counts() == (0, 0)
    office.plan("plain")
    assert machine.timer_counts() == (1, 0)


@pytest.mark.parametrize("keyword", ["holding", "finishing"])
def test_none_is_no_condition(cluster, keyword):
    with pytest.raises(BadConfiguration, match=rf"{keyword}= needs .*, not None"):
        RemoteOffice(cluster).using(**{keyword: None})


def test_a_command_with_a_reserved_name_can_be_renamed():
    @define
    class Renamed(Coordinated, renamed={"submit": "enqueue"}):
        @command
        def submit(self) -> None: ...

    assert "enqueue" in IStateMachine(Renamed()).active.commands


def test_a_timer_loses_no_key_of_a_dict():
    plan = Enum("Plan", {"FREE": "free"})
    with pytest.raises(BadValue, match="two keys of a dict"):
        flattener(dict[plan, int], "counts", Use.STORED)({plan.FREE: 10, "free": 1})


@dataclasses.dataclass(frozen=True)
class Grant:
    level: int = 1
    rights: tuple[str, ...] = ("read", "write")


@dataclasses.dataclass(frozen=True)
class Guest(Grant):
    rights: tuple[str, ...] = dataclasses.field(default_factory=tuple)


def test_a_default_is_sent_if_an_attribute_of_a_base_would_replace_it():
    assert flattener(Guest, "guest", Use.ARGUMENT, drops_defaults=True)(Guest()) == {"rights": []}


@pytest.mark.parametrize("reason", ["full", "no-lease"])
def test_an_error_of_the_class_is_not_taken_for_one_of_coordination(reason):
    @define
    class Lockers(Coordinated):
        @command
        def take(self) -> None:
            raise CommandError(reason, "no locker is free")

    class Remote(BlockingProxy, Lockers): ...

    with InProcessCluster(Lockers) as cluster, pytest.raises(CommandError) as refused:
        Remote(cluster).take()
    assert (refused.value.reason, refused.value.detail) == (reason, "no locker is free")


def test_a_class_cannot_retire_the_fields_of_its_timers():
    @define
    class App(Coordinated, retired=["_raft_timers"]): ...

    with pytest.raises(BadConfiguration, match="'_raft_timers', which is not a field"):
        IStateMachine(App())
