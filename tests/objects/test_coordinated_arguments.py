"""What `enqueue`, `start_timer` and `using` accept, and what they refuse."""

from __future__ import annotations

import json
from datetime import UTC, time
from enum import Enum, StrEnum
from functools import partial
from zoneinfo import ZoneInfo

import pytest
from attrs import define, frozen

from raft.errors import BadCommand, BadConfiguration, CommandFailed
from raft.interfaces import IStateMachine
from raft.objects import BlockingProxy, Coordinated, command
from raft.objects.values import BadValue, Use, flattener, plain_of
from raft.testing import InProcessCluster
from tests.node.deployment import Deployment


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


NINE = time(9, tzinfo=ZoneInfo("America/New_York"))


def test_a_time_whose_zone_has_no_offset_is_refused():
    for convert in (flattener(time, "at", Use.STORED), partial(plain_of, path="a job", depth=1)):
        with pytest.raises(BadValue, match="would lose its zone"):
            convert(NINE)
        assert convert(time(9)) != convert(time(9, tzinfo=UTC))


@frozen
class Reminder:
    at: time = NINE


def test_the_default_of_an_argument_may_have_such_a_zone():
    @define
    class Alarm(Coordinated):
        @command
        def zone(self, at: time = NINE, reminder: Reminder | None = None) -> str:
            return str(at.tzinfo)

    class RemoteAlarm(BlockingProxy, Alarm): ...

    with InProcessCluster(Alarm, nodes=1) as cluster:
        assert RemoteAlarm(cluster).zone(reminder=Reminder(time(1))) == "America/New_York"
        with pytest.raises(BadCommand, match="would lose its zone"):
            RemoteAlarm(cluster).zone(NINE.replace(hour=10))


def test_a_timer_loses_no_key_of_a_dict():
    plan = Enum("Plan", {"FREE": "free"})
    with pytest.raises(BadValue, match="two keys of a dict"):
        flattener(dict[plan, int], "counts", Use.STORED)({plan.FREE: 10, "free": 1})


def test_code_that_has_added_a_default_stores_the_same_timer_before_the_switch():
    @define
    class Before(Coordinated):
        @command
        def open(self) -> None:
            self.start_timer("t", 600, self.expire, "late", [])

        @command
        def expire(self, why: str, seats: list[int]) -> None: ...

    @define
    class After(Coordinated):
        @command
        def open(self) -> None:
            self.start_timer("t", 600, self.expire)

        @command
        def expire(self, why: str = "late", seats: list[int] = []) -> None: ...  # noqa: B006

    with Deployment(Before) as cluster:
        cluster.write(["open", {}])
        cluster.crash("n1")
        cluster.install("n1", After)
        cluster.write(["open", {}])
        cluster.advance(10)
        stored = [
            node.replica.machine.query(["$timers", False, 1]) for node in cluster.nodes.values()
        ]
        assert [each[0][2] for each in stored] == [["expire", {"why": "late", "seats": []}]] * 3
        assert cluster.failures() == {}
