"""Timers and jobs keep their values, and unusual classes and backups stop no node."""

from __future__ import annotations

import copy
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal

import attrs
import pytest
from attrs import Factory, define

from raft.errors import BadBackup, BadConfiguration, CommandError, CommandFailed, Overloaded
from raft.interfaces import IStateMachine
from raft.node.recovery.restorations import Restorations
from raft.node.requests.pending import PendingRequests
from raft.objects import BlockingProxy, Coordinated, Replicated, Table, command, query
from raft.replica import Replica
from raft.replica.snapshot_format import Header, wrap
from raft.testing import InProcessCluster, SimCluster
from tests.node.deployment import Deployment, roll_out

LIKE_A_NAN = (203, -1, -8, 0, 0, 0, 0, 0, 0)
"""In MessagePack these numbers contain the bytes of a negative NaN."""


class Skipped(Exception): ...


@define(on_setattr=attrs.setters.frozen)
class Relay(Coordinated):
    received: Table[str, tuple[int, ...]] = Factory(Table)

    @command
    def start(self) -> None:
        self.start_timer("numbers", 1, self.receive, LIKE_A_NAN, {1: 0, -1: 0}, {"b": 0, "aa": 0})
        self.start_timer("failing", 1, self.fail)
        self.enqueue("frames", [bytearray(b"a"), memoryview(b"b")])

    @command
    def receive(self, numbers: tuple[int, ...], some: dict[int, int], more: dict[str, int]) -> None:
        self.received.update(numbers=numbers, keys=(*some, *map(len, more)))

    @command
    def fail(self) -> None:
        raise Skipped

    @query
    def find(self, name: str) -> tuple[int, ...]:
        return self.received[name]


class RemoteRelay(BlockingProxy, Relay): ...


@pytest.fixture
def relay():
    with Deployment(Relay) as cluster:
        cluster.write(["start"])
        yield cluster


def test_a_timer_gets_its_arguments_with_sorted_keys(relay):
    assert RemoteRelay(relay).find("numbers") == LIKE_A_NAN
    assert RemoteRelay(relay).find("keys") == (-1, 1, 2, 1)


def test_a_job_keeps_any_bytes(relay):
    assert list(relay.blocking_coordination().queue("frames").get().value) == [b"a", b"b"]


def test_no_exception_pauses_a_timer(relay):
    relay.advance(61)
    ((_, due, _, failures, error),) = relay.read(["$timers", True, 5])
    assert (due is None, failures, error) == (False, 2, "Skipped")


def test_a_class_that_forbids_assignments_is_restored(relay, tmp_path):
    relay.run(relay.caller.backup(tmp_path / "backup"))
    relay.run(relay.caller.restore(tmp_path / "backup", replace=True))
    relay.advance(2)
    assert relay.failures() == {}


def counter(base, version):
    @define
    class Counter(base, version=version):
        count: int = 0

        @command
        def add(self) -> int:
            self.count += 1
            return self.count

    return Counter


@pytest.mark.parametrize("writes_first", [True, False])
def test_a_cluster_becomes_coordinated_after_restoring_an_empty_backup(writes_first, tmp_path):
    with Deployment(counter(Replicated, 1)) as cluster:
        cluster.run(cluster.caller.backup(tmp_path / "backup"))
        cluster.write(["add"])
        cluster.run(cluster.caller.restore(tmp_path / "backup", replace=True))
        cluster.caller = cluster.client()
        if writes_first:
            cluster.write(["add"])
        cluster.advance(15)
        cluster.run(cluster.nodes["n1"].take_snapshot())
        roll_out(cluster, counter(Coordinated, 2))
        assert cluster.write(["add"]) == 1 + writes_first
        with cluster.blocking_coordination().lock("import") as hold:
            assert hold.token > 1 << 32
        cluster.advance(15)
        # The lock's lease keeps entries coming, so a follower may be one behind.
        nodes = cluster.nodes.values()
        cluster.until(lambda: len({each.replica.last_applied for each in nodes}) == 1)
        states = {b"".join(each.replica.machine.snapshot()) for each in cluster.nodes.values()}
        assert (len(states), cluster.failures()) == (1, {})


@pytest.mark.parametrize("base", [Replicated, Coordinated])
def test_writes_right_behind_the_restore_of_an_empty_backup_stay(base, tmp_path):
    with Deployment(counter(base, 1)) as cluster:
        cluster.run(cluster.caller.backup(tmp_path / "backup"))
        cluster.write(["add"])
        node, counts = cluster.nodes[cluster.leader], []
        restored = cluster.caller.restore(tmp_path / "backup", replace=True)
        while not node.replica.revived_index:
            node.write(["add"]).addCallback(counts.append)
            cluster.advance(0.0002)
        cluster.run(restored)
        cluster.advance(1)
        assert counts[-1] < max(counts)
        assert cluster.run(cluster.client().write(["add"])) == counts[-1] + 1


def test_commands_get_a_schema_if_the_one_behind_a_restore_is_refused(tmp_path, monkeypatch):
    with Deployment(counter(Replicated, 1)) as cluster:
        cluster.run(cluster.caller.backup(tmp_path / "backup"))
        cluster.write(["add"])
        node, counts = cluster.nodes[cluster.leader], []

        def refuse(pending, schema, deadline):
            pending._schema_batch(schema, deadline).finish(Overloaded("full"))
            node.reactor.callLater(0, lambda: node.write(["add"]).addCallback(counts.append))

        monkeypatch.setattr(PendingRequests, "queue_first_schema", refuse)
        cluster.run(cluster.caller.restore(tmp_path / "backup", replace=True))
        cluster.advance(1)
        assert [*counts, cluster.run(cluster.client().write(["add"]))] == [1, 2]


def test_a_new_leader_sets_the_schema_that_a_restore_in_its_log_lacks(tmp_path, monkeypatch):
    # The former leader fails after the restore's last entry, and before the schema behind it.
    monkeypatch.setattr(Restorations, "_missing_schema", lambda _: b"")
    with Deployment(counter(Replicated, 1)) as cluster:
        cluster.run(cluster.caller.backup(tmp_path / "backup"))
        cluster.write(["add"])
        former = cluster.leader
        operator, followers = cluster.client(), [id for id in cluster.nodes if id != former]
        operator.restore(tmp_path / "backup", replace=True).addErrback(lambda _: None)
        cluster.until(lambda: cluster.nodes[former].replica.restorations.current)
        end = cluster.nodes[former].replica.last_applied + 1
        cluster.until(
            lambda: all(cluster.nodes[id].status()["last_index"] >= end for id in followers)
        )
        cluster.crash(former)
        cluster.run(operator.close())
        cluster.until(lambda: cluster.leader)
        node = cluster.nodes[cluster.leader]
        assert not node.replica.revived_index
        assert [cluster.run(node.write(["add"])) for _ in range(2)] == [1, 2]


def test_an_empty_backup_is_replayed_by_code_that_retires_its_fields(tmp_path):
    @define
    class Retiring(counter(Replicated, 1), retired=["count"]): ...

    with Deployment(counter(Replicated, 1)) as cluster:
        cluster.run(cluster.caller.backup(tmp_path / "backup"))
        cluster.write(["add"])
        cluster.run(cluster.caller.restore(tmp_path / "backup", replace=True))
        cluster.advance(15)
        roll_out(cluster, Retiring)
        assert cluster.failures() == {}
        assert all(each.replica.revived_index for each in cluster.nodes.values())


def test_a_snapshot_without_a_schema_is_refused_only_for_a_field_that_the_code_lacks():
    @define
    class Larger(counter(Replicated, 1)):
        added: int = 0

    content, upgraded = b"".join(IStateMachine(Larger()).snapshot()), IStateMachine(Larger())
    smaller = IStateMachine(counter(Replicated, 1)())
    upgraded.switch_schema(smaller.schema)
    upgraded.restore(iter([content]))
    with pytest.raises(ValueError, match="unknown field added"):
        smaller.restore(iter([content]))


def test_a_refused_backup_without_a_schema_stays_refused_under_a_wider_type(tmp_path):
    @define
    class Wider(counter(Replicated, 1)):
        count: int | None = 0

    @define
    class Draft(Wider):
        count: int | None = None

    with Deployment(Draft, nodes=1) as draft:
        draft.run(draft.caller.backup(tmp_path / "backup"))
    with Deployment(counter(Replicated, 1), nodes=1) as cluster:
        cluster.write(["add"])
        with pytest.raises(BadBackup):
            cluster.run(cluster.caller.restore(tmp_path / "backup", replace=True))
        roll_out(cluster, Wider)
        assert cluster.write(["add"]) == 2


def test_a_field_with_a_reserved_name_can_be_renamed():
    @define
    class Renamed(Coordinated, renamed={"quotas": "limits"}):
        quotas: int = 0

    assert b'"limits"' in IStateMachine(Renamed()).schema


def test_an_init_that_leaves_out_a_field_is_refused():
    @define(init=False)
    class Incomplete(Coordinated):
        count: int = 0

        def __init__(self) -> None: ...

    with pytest.raises(BadConfiguration, match="__attrs_init__"):
        IStateMachine(Incomplete())


def test_commands_behind_a_snapshot_of_0_1_without_a_schema_run_in_format_1():
    def format_after(chunks):
        replica = Replica(IStateMachine(code()))
        replica.restore(meta, chunks)
        return replica.machine.active.format

    code = counter(Replicated, 1)
    machine = IStateMachine(code())
    meta, chunks = Replica(machine).snapshot()
    assert format_after(chunks) == 2
    assert format_after(wrap(Header(0, 0, bytes(16)), machine.snapshot())) == 1


def test_an_empty_backup_with_a_field_that_is_not_in_force_is_refused(tmp_path):
    @define
    class Larger(counter(Replicated, 1)):
        added: int = 0

    with Deployment(Larger, nodes=1) as other:
        other.run(other.caller.backup(tmp_path / "backup"))
    with Deployment(counter(Replicated, 1), upgrades="manual") as cluster:
        cluster.write(["add"])
        roll_out(cluster, Larger)
        with pytest.raises(BadBackup, match="added"):
            cluster.run(cluster.caller.restore(tmp_path / "backup", replace=True))


def mailer(keys, has_alias):
    @define
    class Mailer(Coordinated):
        @command
        def order(self) -> None:
            self.start_timer("mail", 1, self.send)

        @command
        def send(self) -> None:
            self.enqueue("mail", dict.fromkeys(keys, "x" * 20_000))

        if has_alias:
            transmit = send

    return Mailer


@pytest.mark.parametrize("code", [mailer("ba", False), mailer("ab", True)])
def test_the_order_of_a_jobs_keys_and_an_alias_of_a_timers_command_change_nothing(code):
    with Deployment(mailer("ab", False)) as cluster:
        cluster.write(["order"])
        cluster.install(cluster.follower, code)
        cluster.advance(3)
        cluster.write(["order"])
        for _ in range(2):
            with cluster.blocking_coordination().queue("mail").get() as job:
                assert list(job.value) == ["a", "b"]
        cluster.advance(5)
        assert len({each.status()["digest"] for each in cluster.nodes.values()}) == 1
        assert cluster.failures() == {}


def orders(is_separate):
    @define
    class Orders(Coordinated):
        ended: str = ""

        @command
        def order(self) -> None:
            self.start_timer("order", 60, self.expire)

        @command
        def cancel(self) -> None:
            self.ended = "cancelled"

        if is_separate:

            @command
            def expire(self) -> None:
                self.ended = "cancelled"
        else:
            expire = cancel

    return Orders


def test_a_timer_keeps_the_name_by_which_its_command_was_given():
    with Deployment(orders(is_separate=False)) as cluster:
        cluster.write(["order"])
        cluster.install(cluster.follower, orders(is_separate=True))
        cluster.write(["order"])
        assert cluster.read(["$timers", False, 1])[0][2] == ["expire", {}]
        cluster.advance(65)
        assert len({each.status()["digest"] for each in cluster.nodes.values()}) == 1
        assert cluster.failures() == {}


def test_a_method_of_a_mixin_that_coordinated_would_hide_is_refused():
    class Outbox:
        def enqueue(self, text): ...

    @define
    class Orders(Coordinated, Outbox): ...

    with pytest.raises(BadConfiguration, match=r"Outbox\.enqueue: a Coordinated class needs"):
        IStateMachine(Orders())


def test_a_timer_is_not_cancelled_by_a_name_of_another_type():
    @define
    class Orders(Coordinated):
        @command
        def pay(self, order: int) -> None:
            self.cancel_timer(order)

    with Deployment(Orders, nodes=1) as cluster, pytest.raises(CommandFailed, match="BadValue"):
        cluster.write(["pay", {"order": 1}])


def test_there_is_no_timer_to_cancel_before_the_switch():
    @define
    class Plain(Replicated):
        @command
        def pay(self) -> bool:
            return False

    @define
    class Timed(Coordinated, version=2):
        @command
        def pay(self) -> bool:
            return self.cancel_timer("order")

    with Deployment(Plain) as cluster:
        cluster.write(["pay"])
        cluster.install(cluster.follower, Timed)
        assert cluster.write(["pay"]) is False
        cluster.advance(3)
        assert (cluster.failures(), cluster.problems()) == ({}, [])


def test_the_log_says_what_to_do_about_a_timer_of_a_retired_command(logged_texts):
    @define
    class Retiring(Relay, retired=["fail"]): ...

    with Deployment(Relay) as cluster:
        cluster.write(["start"])
        roll_out(cluster, Retiring)
        cluster.advance(90)
    assert any("'failing' has a retired command; cancel it" in each for each in logged_texts)


def test_the_log_names_the_command_and_the_limit_at_which_a_timer_fails(logged_texts):
    @define
    class Mailer(Coordinated):
        @command
        def start(self) -> None:
            self.start_timer("a", 0, self.many)
            self.start_timer("b", 0, self.large)

        @command
        def many(self) -> None:
            for number in range(129):
                self.enqueue("mail", number)

        @command
        def large(self) -> None:
            self.enqueue("mail", "x" * 300_000)

    with Deployment(Mailer) as cluster:
        cluster.write(["start"])
        cluster.advance(2)
    log = "\n".join(logged_texts)
    assert "'a' failed with full (operations) in the command many;" in log
    assert "'b' failed with full (value_bytes) in the command large;" in log


@pytest.mark.parametrize("copied", [copy.copy, copy.deepcopy])
def test_a_copy_of_a_table_is_no_part_of_the_state(copied):
    @define
    class Copying(Relay):
        @command
        def move(self) -> tuple[list[str], list[str]]:
            self.received["a"] = ()
            old = copied(self.received)
            self.received.clear()
            old["b"] = ()
            return list(old), list(self.received)

    with SimCluster(Copying) as cluster:
        assert cluster.write(["move"]) == [["a", "b"], []]


@dataclass(frozen=True)
class Entity: ...


@attrs.frozen
class Mixed(Entity):
    name: str


@attrs.frozen
class Dated:
    day: date = Factory(lambda: datetime.now(UTC).date())


@attrs.frozen
class Prepared:
    name: str

    def __attrs_pre_init__(self, *arguments, **named):
        assert arguments or named


def test_a_row_whose_first_hook_fails_when_it_is_read_is_not_stored():
    @define
    class Preparing(Coordinated):
        rows: Table[int, Prepared] = Factory(Table)

        @command
        def put(self) -> None:
            row = object.__new__(Prepared)
            object.__setattr__(row, "name", "a")
            self.rows[1] = row

    with SimCluster(Preparing) as cluster, pytest.raises(CommandFailed):
        cluster.write(["put"])


def localdate():
    return datetime.fromtimestamp(0, UTC).date()


@attrs.frozen
class Local:
    day: date = Factory(localdate)


@pytest.mark.parametrize("record", [Dated, Local])
@pytest.mark.parametrize("place", ["given", "return"])
def test_only_the_record_of_a_query_may_default_to_the_date(record, place):
    def made(mark):
        def call(self, given): ...

        call.__annotations__ = {"given": int, "return": None, place: tuple[record, ...]}
        return define(type("App", (Coordinated,), {"call": mark(call)}))()

    assert IStateMachine(made(query)).plan.operations.keys() == {"call"}
    with pytest.raises(BadConfiguration, match="day: its default differs"):
        IStateMachine(made(command))


@pytest.mark.parametrize(
    ("row", "cause"), [(Mixed, "mixes attrs and"), (Dated, "its default differs")]
)
def test_a_record_that_would_not_come_back_is_refused(row, cause):
    rows = attrs.field(factory=Table)
    kind = attrs.make_class("Rows", {"rows": rows}, bases=(Coordinated,))
    kind.__annotations__ = {"rows": Table[int, row]}
    with pytest.raises(BadConfiguration, match=cause):
        IStateMachine(kind())


class Unprintable:
    def __str__(self):
        raise ValueError


@pytest.mark.parametrize(
    ("make_reason", "stored"),
    [(lambda: "\ud83d", "\\ud83d"), (object, "<object object>"), (Unprintable, "CommandError")],
    ids=["surrogate", "address", "unprintable"],
)
def test_a_timer_may_fail_with_a_reason_that_is_no_ordinary_text(make_reason, stored):
    @define
    class Garbled(Relay):
        @command
        def fail(self) -> None:
            raise CommandError(make_reason(), "")

    with Deployment(Garbled) as cluster:
        cluster.write(["start"])
        cluster.advance(3)
        status = cluster.nodes[cluster.leader].status()
        assert (status["timer_count"], status["failing_timer_count"]) == (1, 1)
        (timer,) = cluster.read(["$timers", True, 9])
        assert timer[-1] == stored


def test_a_proxy_refuses_a_condition_that_an_attribute_would_bypass():
    class Logging: ...

    class Wrapped(Logging, BlockingProxy, Relay): ...

    class Hold:
        proof = lease = None

    with SimCluster(Relay) as cluster:
        proxy = Wrapped(cluster)
        vars(proxy)["start"] = proxy.start
        with pytest.raises(BadConfiguration, match="start is an attribute of this proxy"):
            proxy.using(holding=Hold())


@attrs.frozen
class Line:
    price: Decimal = attrs.field(default="1", converter=Decimal)


def test_a_default_that_needs_its_converter_does_not_replace_an_argument():
    @define
    class Till(Relay):
        @command
        def triple(self, line: Line) -> Decimal:
            return line.price * 3

    class RemoteTill(BlockingProxy, Till): ...

    with SimCluster(Till) as cluster:
        assert RemoteTill(cluster).triple(Line(Decimal(1))) == 3


@pytest.mark.parametrize(
    ("delay", "remedy"), [(timedelta(seconds=1), "total_seconds"), (Decimal(1), "Decimal; give")]
)
def test_a_delay_of_another_type_is_named(delay, remedy):
    @define
    class Waiting(Relay):
        @command
        def wait(self) -> None:
            self.start_timer("a", delay, self.start)

    with SimCluster(Waiting) as cluster, pytest.raises(CommandError, match=remedy):
        cluster.write(["wait"])


def test_a_cluster_in_the_process_asks_for_the_class():
    with pytest.raises(TypeError, match="give the class"):
        InProcessCluster(Relay())


def test_two_fields_cannot_share_a_table():
    seed = Table()

    @define
    class Shared(Coordinated):
        one: Table[int, int] = Factory(lambda: seed)
        other: Table[int, int] = Factory(lambda: seed)

    with pytest.raises(BadConfiguration, match="is the same Table as another field"):
        IStateMachine(Shared())


def test_a_timer_is_cancelled_by_the_text_of_its_name():
    class Unordered(str):
        __lt__ = __gt__ = None

    @define
    class Cancelling(Relay):
        @command
        def cancel(self) -> bool:
            self.start_timer("a", 1, self.start)
            return self.cancel_timer(Unordered("a"))

    with SimCluster(Cancelling) as cluster:
        assert cluster.write(["cancel"]) is True


def test_a_job_whose_keys_have_the_same_plain_form_is_refused():
    @define
    class Colliding(Relay):
        @command
        def put(self) -> None:
            self.enqueue("days", {date(2020, 1, 1): 1, "2020-01-01": 2})

    with SimCluster(Colliding) as cluster, pytest.raises(CommandFailed):
        cluster.write(["put"])
