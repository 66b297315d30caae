"""A `Durable` class: its timers and jobs, and commands that depend on a lock or a job."""

from __future__ import annotations

import sys

import pytest
from attrs import define

from raft.codec import Codec
from raft.errors import (
    BadConfiguration,
    CommandError,
    LeaseLost,
    LimitReached,
    Timeout,
)
from raft.interfaces import IStateMachine
from raft.objects import DeferredProxy, Durable, command
from raft.objects import timers as timers_module
from raft.testing import SimCluster
from tests.node.deployment import Deployment
from tests.objects.timed_hall import Hall, Taken


class RemoteHall(DeferredProxy, Hall):
    pass


class Theatre(Deployment):
    def __init__(self, **options):
        super().__init__(Hall, **options)
        self.hall, self.locks = RemoteHall(self.caller), self.coordination()
        self.mail = self.locks.queue("mail")

    def jobs(self):
        return sum(self.run(self.mail.counts()).values())

    def timers(self):
        return {name: rest for name, *rest in self.read(["$timers", False, 1000])}

    def digests_agree(self):
        self.advance(3)
        return not self.failures() and {*self.problems()} <= {"backlog"}


@pytest.fixture
def theatre():
    with Theatre() as theatre:
        yield theatre


@pytest.mark.slow
def test_a_timer_applies_its_command_once_and_on_time(theatre):
    waits = [0, 0.05, 0.3, 0.99, 1.5, 2.7, 9, 33.3, 600]
    for seconds in waits:
        theatre.run(theatre.hall.reserve(f"A{seconds}", "Ada", seconds))
    theatre.advance(599)
    assert theatre.run(theatre.hall.holder("A600")) == "Ada"
    theatre.advance(100)
    lateness = theatre.run(theatre.hall.lateness())
    assert len(lateness) == theatre.jobs() == len(waits)
    assert all(0 <= each <= 0.2 for each in lateness), lateness
    assert theatre.run(theatre.mail.get()).value == {"seat": "A0"}
    assert theatre.timers() == {}
    assert theatre.digests_agree()


@pytest.mark.slow
@pytest.mark.parametrize("crash_at", [3, 9.9, 299, 540, 599.9])
def test_a_failover_in_an_idle_cluster_delays_a_timer_by_at_most_15_seconds(theatre, crash_at):
    theatre.run(theatre.hall.reserve("A1", "Ada"))
    began = theatre.seconds
    theatre.advance(crash_at)
    theatre.crash(theatre.leader)
    machine = next(iter(theatre.nodes.values())).replica.machine
    theatre.until(lambda: not machine.timer_counts()[0], 700)
    assert 599.9 < theatre.seconds - began < 615
    assert theatre.jobs() == 1


def test_a_cluster_without_timers_writes_nothing(theatre):
    theatre.run(theatre.hall.reserve("A1", "Ada"))
    assert [theatre.run(theatre.hall.pay("A1")) for _ in range(2)] == [True, False]
    theatre.advance(30)
    index = theatre.nodes["n1"].replica.last_applied
    theatre.advance(120)
    assert theatre.nodes["n1"].replica.last_applied <= index + 2


def test_timers_and_jobs_are_undone_with_their_command(theatre):
    theatre.run(theatre.hall.reserve("A1", "Ada"))
    before = theatre.timers()
    with pytest.raises(Taken):
        theatre.run(theatre.hall.reserve("A1", "Bo", 1))
    assert (theatre.timers(), theatre.jobs()) == (before, 0)

    theatre.run(theatre.hall.try_to_reserve("A1"))
    assert (theatre.timers(), theatre.jobs()) == (before, 1)

    theatre.write(["limits", {"items": 5}])
    with pytest.raises(LimitReached):
        theatre.run(theatre.hall.flood(5))
    assert (theatre.run(theatre.hall.holder("flood")), theatre.jobs()) == (None, 1)


def test_the_number_of_timers_has_a_limit(theatre, monkeypatch):
    monkeypatch.setattr(timers_module, "MOST_TIMERS", 2)
    for seat in "AB":
        theatre.run(theatre.hall.reserve(seat, "Ada"))
    with pytest.raises(LimitReached, match="timers"):
        theatre.run(theatre.hall.reserve("C", "Ada"))


def test_a_timer_with_a_name_above_the_size_limit_of_commands_fires():
    @define
    class Alarm(Durable):
        rings: int = 0

        @command
        def set(self) -> None:
            self.start_timer("x" * 512, 1, self.ring)

        @command
        def ring(self) -> int:
            self.rings += 1
            return self.rings

    with Deployment(Alarm, codec=Codec(limit_bytes=256)) as cluster:
        cluster.write(["set"])
        assert (cluster.failures(), cluster.write(["ring"])) == ({}, 2)


def test_a_failing_timer_is_tried_each_minute_and_blocks_no_other(theatre):
    for seat, name in (("A", "fails"), ("B", "refuses"), ("C", "Ada")):
        theatre.run(theatre.hall.reserve(seat, name, 5))
    theatre.advance(130)
    ((_, call, failures, error),) = theatre.timers().values()
    assert (call[0], failures, error, theatre.jobs()) == ("expire", 3, "KeyError", 1)
    status = theatre.nodes[theatre.leader].status()
    assert (status["timer_count"], status["failing_timer_count"]) == (1, 1)
    assert theatre.problems() == ["timers"]

    theatre.run(theatre.hall.rename("A", "Ada"))
    assert [theatre.write(["$resume-timer", each]) for each in "AB"] == [True, False]
    assert (theatre.timers(), theatre.jobs(), theatre.problems()) == ({}, 2, [])


def test_a_command_can_depend_on_a_lock(theatre):
    hold = theatre.run(theatre.locks.lock("import").acquire())
    guarded = theatre.hall.using(holding=hold)
    theatre.run(guarded.reserve("A1", "Ada"))
    theatre.cut_off(theatre.locks)
    theatre.advance(30)
    with pytest.raises(LeaseLost):
        theatre.run(guarded.using(timeout=5).reserve("A2", "Ada"))
    assert theatre.run(guarded.holder("A2")) is None
    assert list(theatre.timers()) == ["A1"]


def test_a_wrong_operation_of_a_cron_timer_is_not_blamed_on_the_version(theatre):
    with pytest.raises(CommandError, match=r'expected \["put", queue, value'):
        theatre.run(theatre.locks.schedule("report", cron="0 9 * * *", operation=["put", "mail"]))


def test_a_timeout_is_kept_until_it_is_reset(theatre):
    hold = theatre.run(theatre.locks.lock("import").acquire())
    hasty = theatre.hall.using(timeout=1e-6).using(holding=hold)
    with pytest.raises(Timeout):
        theatre.run(hasty.holder("A1"))
    assert theatre.run(hasty.using(timeout=None).holder("A1")) is None


def test_a_command_finishes_a_job_or_neither_happens(theatre):
    theatre.run(theatre.hall.reserve("A1", "Ada"))
    theatre.run(theatre.mail.put("job"))

    async def work():
        async with await theatre.mail.get() as item:
            finishing = theatre.hall.using(finishing=item)
            with pytest.raises(Taken):
                await finishing.reserve("A1", "Bo")
            assert (await theatre.mail.counts())["given"] == 1
            await finishing.reserve("A2", "Bo")
            with pytest.raises(LeaseLost):
                await finishing.reserve("A3", "Bo")

    theatre.run(work())
    assert (theatre.jobs(), list(theatre.timers())) == (0, ["A1", "A2"])


def test_a_method_may_have_the_name_of_a_verb_of_coordination(theatre):
    theatre.run(theatre.locks.set("key", 5))
    assert theatre.run(theatre.hall.get("key")) == "key"
    assert theatre.run(theatre.locks.get("key")).value == 5


def test_a_class_can_reserve_commands_for_admins():
    @define
    class Guarded(Durable):
        def role_of(self, command):
            return "admin" if command[0] == "wipe" else "writer"

    @define
    class WithUsers(Durable):
        def role_of(self, user):
            return "owner"

    role_of = IStateMachine(Guarded()).role_of
    assert [role_of(each) for each in (["wipe"], ["wipe", {}, {}], ["pay", {}])] == [
        *("admin", "admin", "writer")
    ]
    assert IStateMachine(WithUsers()).role_of(["wipe"]) == "writer"


@pytest.mark.skipif(sys.version_info < (3, 14), reason="annotations are evaluated at once")
def test_the_annotations_of_role_of_are_not_evaluated():
    names = {}
    source = "def role_of(self, command: OnlyForTypeCheckers): return 'admin'"
    exec(compile(source, "guarded.py", "exec", dont_inherit=True), names)

    @define
    class Guarded(Durable):
        role_of = names["role_of"]

    assert IStateMachine(Guarded()).role_of(["wipe"]) == "admin"


def test_only_an_admin_may_drive_timers(theatre):
    machine = theatre.nodes["n1"].replica.machine
    terms = {"if": [], "then": []}
    writes = [["pay", {"seat": "A"}], ["pay", {}, terms], ["set", "key", 1]]
    admins = [["$timer", "A"], ["$cancel-timer", "A"], ["$resume-timer", "A"], ["limits", {}]]
    assert [machine.role_of(each) for each in writes + admins] == ["writer"] * 3 + ["admin"] * 4


@pytest.mark.parametrize("from_snapshot", [False, True])
def test_timers_jobs_and_locks_outlast_a_restart_of_all_nodes(theatre, from_snapshot):
    hold = theatre.run(theatre.coordination(300).lock("import").acquire())
    for seat, seconds in (("A", 1), ("B", 60)):
        theatre.run(theatre.hall.reserve(seat, "Ada", seconds))
    theatre.advance(3)
    for node in theatre.nodes.values() if from_snapshot else ():
        theatre.run(node.take_snapshot())
    for id in sorted(theatre.nodes):
        theatre.crash(id)
    for id in ("n1", "n2", "n3"):
        theatre.install(id)
    theatre.run(theatre.hall.using(holding=hold).rename("B", "Bo"))
    assert theatre.jobs() == 1
    theatre.advance(80)
    assert theatre.jobs() == 2
    assert theatre.digests_agree()


def test_a_restore_keeps_the_remaining_time_of_each_timer(tmp_path):
    with Theatre(nodes=1) as theatre:
        theatre.run(theatre.hall.reserve("A", "Ada", 20))
        for name in ("first", "second"):
            theatre.run(theatre.caller.backup(tmp_path / name))
            theatre.advance(25)
            assert theatre.timers() == {}
            theatre.run(theatre.caller.restore(tmp_path / name, replace=True))
            theatre.advance(2)
        theatre.run(theatre.hall.reserve("B", "Bo", 5))
        theatre.run(theatre.nodes["n1"].take_snapshot())
        theatre.install("n1")
        theatre.advance(3)
        assert list(theatre.timers()) == ["A", "B"]
        theatre.advance(10)
        assert list(theatre.timers()) == ["A"]
        theatre.advance(10)
        assert theatre.timers() == {}


def test_batches_of_timers_do_not_grow_while_they_time_out(theatre, monkeypatch):
    for seat in range(100):
        theatre.hall.reserve(str(seat), "Ada", 5)
    theatre.advance(1)
    pending, sizes = theatre.nodes[theatre.leader].components.pending, []

    def time_out(_, batch):
        sizes.append(len(batch.payloads))
        batch.answer(Timeout("the followers are busy"))

    monkeypatch.setattr(type(pending), "write", time_out)
    theatre.advance(6)
    assert len(sizes) > 3
    assert set(sizes) == {1}


def test_timers_fire_in_batches_although_commits_outlast_the_election_timeout(theatre, monkeypatch):
    for seat in range(100):
        theatre.hall.reserve(str(seat), "Ada", 5)
    theatre.advance(1)
    pending = theatre.nodes[theatre.leader].components.pending
    write, reactor = type(pending).write, theatre.nodes[theatre.leader].reactor
    monkeypatch.setattr(
        type(pending), "write", lambda *words: reactor.callLater(0.4, write, *words)
    )
    theatre.advance(10)
    assert theatre.timers() == {}


def test_using_refuses_what_is_no_hold_or_item(theatre):
    lock = theatre.locks.lock("import")
    with pytest.raises(BadConfiguration, match="hold of an acquired lock, not a Lock"):
        theatre.hall.using(holding=lock)
    with pytest.raises(BadConfiguration, match="queue's item, not a Hold"):
        theatre.hall.using(finishing=theatre.run(lock.acquire()))


def test_a_proxy_refuses_a_condition_that_an_attribute_would_bypass(theatre):
    hold = theatre.run(theatre.locks.lock("import").acquire())
    vars(theatre.hall)["pay"] = theatre.hall.pay
    with pytest.raises(BadConfiguration, match="pay is an attribute of this proxy"):
        theatre.hall.using(holding=hold)


def test_a_call_with_the_name_of_a_verb_is_never_taken_for_coordination(theatre):
    with pytest.raises(CommandError, match="unknown-command"):
        theatre.write(["add", {"amount": 1}, {"if": [], "then": []}])


def test_a_call_that_is_refused_after_a_restore_is_not_written_again(tmp_path, monkeypatch):
    with Theatre(nodes=1) as theatre:
        hold = theatre.run(theatre.locks.lock("import").acquire())
        theatre.run(theatre.caller.backup(tmp_path / "backup"))
        # Coordination stays paused until its first tick.
        monkeypatch.setattr(
            type(theatre.nodes["n1"].replica.machine), "wants_tick", lambda *_: False
        )
        theatre.run(theatre.caller.restore(tmp_path / "backup", replace=True))
        hall = RemoteHall(client := theatre.client())
        with pytest.raises(LeaseLost):
            theatre.run(hall.using(holding=hold).rename("A", "Ada"))
        first = client.session.next_sequence
        with pytest.raises(CommandError, match="not-ready"):
            theatre.run(hall.flood(1))
        assert client.session.next_sequence == first + 1
        assert [theatre.run(hall.holder(seat)) for seat in ("A", "flood")] == [None, None]


@pytest.mark.slow
def test_all_timers_run_through_random_faults():
    def reserve(rng):
        return [
            "reserve",
            {"seat": str(rng.randrange(40)), "name": "Ada", "seconds": rng.random() * 5},
        ]

    with SimCluster(Hall, seed=3) as cluster:
        cluster.storm(150, reserve)
        cluster.run(30)
        assert cluster.read(["lateness"])
        assert cluster.read(["$timers", False, 10]) == []
