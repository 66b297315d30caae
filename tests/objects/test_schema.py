"""Classes that cannot be replicated are refused, and the stored data guards the schema."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import pytest_twisted
from twisted.internet.defer import Deferred

from raft.errors import BadConfiguration, CommandError, RaftError
from raft.interfaces import IStateMachine
from raft.objects import BlockingProxy, DeferredProxy
from raft.testing import InProcessCluster
from tests.node.running import Nodes
from tests.objects.loading import load
from tests.objects.shop import Direct

FIRST = """
class Tier(enum.Enum):
    BOX = 1
    STALLS = 2

@frozen
class Booking:
    name: str
    tier: Tier = Tier.BOX

@define
class Taken(Refusal):
    seat: str

@define
class Hall(Replicated):
    seats: Table[str, Booking] = Factory(Table)
    last: Booking | None = None
    count: int = 0

    @command
    def book(self, seat: str, booking: Booking) -> list[Booking]:
        if seat in self.seats:
            raise Taken(seat)
        self.seats[seat] = self.last = booking
        self.count += 1
        return [booking]

    @command
    def cancel(self, seat: str) -> None:
        del self.seats[seat]

    @query
    def find(self, seat: str) -> Booking | None:
        return self.seats.get(seat)
"""
SECOND = (
    FIRST.replace("STALLS = 2", "STALLS = 2\n    ROOF = 3")
    .replace("Tier.BOX\n", "Tier.BOX\n    note: str = ''\n")
    .replace("    seat: str\n", "    seat: str\n    by: str = ''\n")
    .replace("Taken(seat)", "Taken(seat, self.seats[seat].name)")
    .replace(
        "count: int = 0",
        "count: int = 0\n    sold: int = 0\n    log: Table[int, str] = Factory(Table)",
    )
    .replace("booking: Booking)", "booking: Booking, gift: bool = False)")
    .replace("self.count += 1", "self.count += 1; self.sold += 1; self.log[self.count] = seat")
    .replace(
        "self.seats[seat] = self",
        "booking = Booking(booking.name, booking.tier, 'new')\n        self.seats[seat] = self",
    )
    + """
    @command
    def empty(self) -> int:
        self.seats.clear()
        return self.sold
"""
)
ADA = {"seat": "A1", "booking": {"name": "Ada"}}


def schema_of(source: str) -> bytes:
    return IStateMachine(load(source).Hall()).schema


@pytest.mark.parametrize(
    ("body", "text"),
    [
        ("a: list[int] = Factory(list)", r"Hall.a: a list or dict .* tuple\[X, ...\]"),
        ("a: Table[str, dict[str, int]] = Factory(Table)", "a list or dict"),
        ("a: frozenset[int] = frozenset()", "another order on each node"),
        ("a: Mutable | None = None", "Mutable can change in place.*frozen"),
        ("a: Node | None = None", "Node contains itself"),
        ("a: Stamped | None = None", r"Hall.a.id: its default differs"),
        ("a: Any = 0", "Any is not supported; use None, bool"),
        ("a: complex = 0j", "complex is not supported"),
        ("a: 'Missing' = 0", "cannot be resolved"),
        ("a: int = 'x'", "the default 'x' is not of the type int"),
        ("a: Table = Factory(Table)", r"Table\[str, int\]"),
        ("a: Table[str, int] = Table()", r"Factory\(Table\)"),
        ("a: Table[str | None, int] = Factory(Table)", "keys must have an order"),
        ("a: Table[Plain, int] = Factory(Table)", "StrEnum"),
        ("using: int = 0", "reserved"),
        ("_retired: int = 0", "Hall._retired: this name is reserved"),
        ("_version: int = 0", "Hall._version: this name is reserved"),
        ("@command\n    def f(self, a) -> None: ...", "annotate a"),
        ("@command\n    def f(self): ...", "annotate its result"),
        ("@command\n    def f(self, *a: int) -> None: ...", "cannot be passed by name"),
        ("@command\n    async def f(self) -> None: ...", "not be async"),
        ("@query\n    def f(self) -> set[int]: ...", r"the result of Hall.f\(\): a set"),
    ],
)
def test_a_class_that_cannot_be_replicated_is_refused_with_the_remedy(body: str, text: str) -> None:
    others = (
        "@define\nclass Mutable:\n    a: int\n@frozen\nclass Node:\n    next: 'Node | None'\n"
        "@frozen\nclass Stamped:\n    id: uuid.UUID = Factory(uuid.uuid4)\n"
        "class Plain(enum.Enum):\n    A = 1\n"
    )
    with pytest.raises(BadConfiguration, match=text):
        schema_of(f"{others}@define\nclass Hall(Replicated):\n    {body}")


@pytest.mark.parametrize(
    ("old", "new", "text"),
    [
        ("@define\nclass Hall", "class Hall", "@attrs.define"),
        ("@define\nclass Hall", "@frozen\nclass Hall", "not @frozen"),
        ("(Replicated)", "(Replicated, retired=['cancle'])", "'cancle'"),
        ("(Replicated)", "(Replicated, renamed={'cancel': 'book'})", "is a duplicate"),
    ],
)
def test_a_wrong_class_statement_is_refused(old: str, new: str, text: str) -> None:
    with pytest.raises(BadConfiguration, match=text):
        schema_of(FIRST.replace(old, new))


def test_an_object_that_differs_from_its_defaults_is_refused() -> None:
    with pytest.raises(BadConfiguration, match=r"Hall\.count differs"):
        IStateMachine(load(FIRST).Hall(count=1))


@pytest.mark.parametrize(
    ("old", "new", "text"),
    [
        ("def cancel", "def refund", "the command cancel is gone"),
        ("count", "number", "the field count is gone"),
        ("Taken", "Sold", "the refusal Taken is gone"),
        ("count: int = 0", "count: float = 0", "count was int, and is float"),
        ("count: int = 0", "count: int = 1", "count had the default 0, and has 1"),
        ("    STALLS = 2\n", "", "seats.tier has lost the value 2"),
        ("name: str", "name: str\n    age: int", "seats.age is new and has no default"),
        ("name: str", "guest: str", "seats.name is gone"),
        ("self, seat: str) -> None", "self, place: str) -> None", r"cancel\(\).seat is gone"),
        ("str) -> None", "str) -> bool", r"the result of cancel\(\) was None, and is bool"),
        ("@command\n    def cancel", "@query\n    def cancel", "the command cancel is gone"),
    ],
)
def test_code_that_cannot_replay_is_refused_with_the_difference(
    old: str, new: str, text: str
) -> None:
    with pytest.raises(BadConfiguration, match=f"{text}.*Run the previous code"):
        Direct(load(FIRST.replace(old, new)).Hall(), schema_of(FIRST))


def test_queries_and_class_names_are_free() -> None:
    other = FIRST.replace("Booking", "Ticket").replace("def find(self, seat", "def look(self, at")
    assert schema_of(other) == schema_of(FIRST)


def outcome(node: Direct, command: Any) -> Any:
    try:
        return node.write(command)
    except CommandError as error:
        return error.reason, error.detail


def test_until_the_switch_new_code_behaves_as_the_old() -> None:
    old, new = Direct(load(FIRST).Hall()), Direct(load(SECOND).Hall(), schema_of(FIRST))
    newer = [
        ["book", {**ADA, "seat": "B", "gift": True}],
        ["book", {"seat": "C", "booking": {"name": "Ada", "note": "n"}}],
        ["book", {"seat": "D", "booking": {"name": "Ada", "tier": 3}}],
        ["empty"],
    ]
    for command in [["book", ADA], ["book", ADA], *newer]:
        assert outcome(old, command) == outcome(new, command)
    assert old.snapshot() == new.snapshot()
    assert (new.instance.sold, len(new.instance.log), new.instance.last.note) == (0, 0, "")
    new.machine.restore(iter([old.snapshot()]))
    new.machine.switch_schema(new.machine.schema)
    assert [outcome(new, command) for command in newer][-1] == 3
    with pytest.raises(BadConfiguration, match="the field log is gone"):
        old.machine.restore(iter([new.snapshot()]))


def test_a_new_proxy_works_with_old_nodes_while_it_uses_nothing_new() -> None:
    module = load(SECOND)
    hall = type("Remote", (BlockingProxy, module.Hall), {})(Direct(load(FIRST).Hall()))
    assert hall.book("A1", module.Booking("Ada"), gift=False) == [module.Booking("Ada")]
    with pytest.raises(CommandError, match=r"book\(booking\).*upgrade all nodes"):
        hall.book("A2", module.Booking("Ada", note="would be lost"))


def test_a_changed_body_follows_the_active_version() -> None:
    source = FIRST.replace("(Replicated)", "(Replicated, version=2)")
    source = source.replace("count += 1", "count += 10 if self.active_version >= 2 else 1")
    node = Direct(load(source).Hall(), schema_of(FIRST))
    node.write(["book", ADA])
    node.machine.switch_schema(node.machine.schema)
    node.write(["book", {**ADA, "seat": "A2"}])
    assert node.instance.count == 11
    with pytest.raises(BadConfiguration, match="its version was 2, and is 1"):
        Direct(load(FIRST).Hall(), node.machine.schema)


def test_renaming_changes_nothing_that_is_stored() -> None:
    renamed = "renamed={'refund': 'cancel', 'number': 'count', 'Sold': 'Taken'}"
    source = FIRST.replace("def cancel", "def refund").replace("count", "number")
    source = source.replace("Taken", "Sold").replace("(Replicated)", f"(Replicated, {renamed})")
    module = load(source)
    assert schema_of(source) == schema_of(FIRST)
    hall = type("Remote", (BlockingProxy, module.Hall), {})(Direct(load(FIRST).Hall()))
    hall.book("A1", module.Booking("Ada"))
    with pytest.raises(module.Sold):
        hall.book("A1", module.Booking("Ada"))
    hall.refund("A1")


RETIRING = FIRST.replace("(Replicated)", "(Replicated, retired=['cancel', 'last'])")
RETIRED = (
    FIRST.replace("    last: Booking | None = None\n", "")
    .replace("self.last = ", "")
    .replace("@command\n    def cancel", "def cancel")
)


def test_what_is_retired_is_replayed_then_refused_and_can_then_be_deleted() -> None:
    node = Direct(load(RETIRING).Hall(), schema_of(FIRST))
    node.write(["book", ADA])
    node.write(["cancel", {"seat": "A1"}])
    assert node.instance.last.name == "Ada"
    node.machine.switch_schema(node.machine.schema)
    node.write(["book", ADA])
    assert outcome(node, ["cancel", {"seat": "A1"}])[0] == "unknown-command"
    assert node.instance.last is None
    later = Direct(load(RETIRED).Hall())
    later.machine.restore(iter([node.snapshot()]))
    assert list(later.instance.seats) == ["A1"]
    assert later.machine.schema == node.machine.schema.replace(b',"retired":["last"]', b"")


def test_additions_roll_out_node_by_node() -> None:
    modules = [load(FIRST)]
    with InProcessCluster(lambda: modules[-1].Hall()) as cluster:
        client = cluster.client(timeout_seconds=30)
        modules.append(second := load(SECOND))
        hall = type("Remote", (DeferredProxy, second.Hall), {})(client)
        for id in list(cluster.nodes):
            assert cluster.run(hall.book(id, second.Booking("Ada"))) == [second.Booking("Ada")]
            with pytest.raises(CommandError, match="unknown-command"):
                cluster.run(hall.empty())
            cluster.crash(id)
            cluster.restart(id)
            cluster.advance(3)
        assert cluster.run(hall.book("last", second.Booking("Ada")))[0].note == "new"
        assert cluster.run(hall.empty()) == 1
        cluster.advance(3)
        assert [node.failure for node in cluster.nodes.values()] == [None] * 3
        assert len({node.replica.digest for node in cluster.nodes.values()}) == 1


@pytest.fixture
def nodes(tmp_path: Path) -> Iterator[Nodes]:
    made = Nodes(tmp_path)
    yield made
    pytest_twisted.blockon(Deferred.fromCoroutine(made.stop()))


@pytest.mark.integration
@pytest.mark.parametrize("has_snapshot", [False, True])
@pytest_twisted.ensureDeferred
async def test_the_start_is_refused_and_the_former_code_still_runs(
    nodes: Nodes, has_snapshot: bool
) -> None:
    (node,) = await nodes.found("a", machine=load(FIRST).Hall())
    await node.write_once(["book", ADA])
    if has_snapshot:
        await node.take_snapshot()
    await node.stopService()
    with pytest.raises(RaftError, match=r"the command book is gone.*renamed"):
        nodes.start("a", load(FIRST.replace("def book", "def reserve")).Hall())
    node = nodes.start("a", load(FIRST).Hall())
    assert await node.read(["find", {"seat": "A1"}], 5, retry=True) == {"name": "Ada", "tier": 1}


@pytest.mark.integration
@pytest_twisted.ensureDeferred
async def test_the_log_of_another_machine_is_refused(nodes: Nodes) -> None:
    (node,) = await nodes.found("a")
    await node.write(["set", "a", 1])
    await node.stopService()
    with pytest.raises(BadConfiguration, match="a command of another state machine"):
        nodes.start("a", load(FIRST).Hall())
