"""All that a former base class has stored reads back equal once the base class is `Durable`."""

import random
from contextlib import suppress

import pytest

from raft.errors import BadConfiguration, CommandError, Refused
from raft.interfaces import IStateMachine
from raft.objects import BlockingProxy, DeferredProxy, Table
from raft.replica.machine import CommandContext
from tests.node.deployment import Deployment, roll_out
from tests.objects.durable.bench import Bench
from tests.objects.durable.releases import HEAD, advised, with_keywords
from tests.objects.generated.programs import Program
from tests.objects.generated.trial import described
from tests.objects.loading import load
from tests.tiers import ci_and_deep


class Former:
    """A replica of a `Replicated` or `Coordinated` class, on the state of an `earlier` one."""

    def __init__(self, kind, earlier=None):
        self.instance, self.context = kind(), CommandContext(b"", index=1)
        self.machine = IStateMachine(self.instance)
        if earlier is not None:
            self.machine.restore(iter(earlier.machine.snapshot()))
        self.machine.switch_to(self.machine.schema, self.context)
        self.proxy = type("Remote", (BlockingProxy, kind), {})(self)

    def write(self, command):
        return self.machine.apply(command, self.context)

    read = None


def taken_over(former, kind):
    bench = Bench(kind, follows=True)
    for step in bench.machine.checking, bench.machine.restoring_backup:
        for _ in step(iter(former.machine.snapshot())):
            pass
    return Bench(kind, bench)


def state_of(instance, names):
    values = (getattr(instance, name) for name in names)
    return [described(list(it.items()) if isinstance(it, Table) else it) for it in values]


def compare_takeover(seed):
    """Return the number of values that were stored."""
    program, stored = Program.draw(rng := random.Random(seed)), 0
    try:
        former = Former(program.load().App)
    except BadConfiguration:
        return 0
    for has_edit in False, True:
        if has_edit:
            with suppress(BadConfiguration, IndexError):
                edited = program.edited(rng, "add to a record")[1]
                former, program = Former(edited.load().App, former), edited
        for field in program.fields:
            for at in rng.sample(range(len(field.stored)), 4):
                with suppress(Refused, TypeError, ValueError, AssertionError):
                    getattr(former.proxy, f"store_{field.name}")(at)
                    stored += 1
    names = [each.name for each in program.fields]
    expected = state_of(former.instance, names)
    program.base = "Durable"
    bench = taken_over(former, program.load().App)
    assert state_of(bench.instance, names) == expected, seed
    program.more = (
        "    @command\n    def again(self, name: str) -> None:\n"
        "        it = getattr(self, name)\n"
        "        it.update([*it.items()]) if isinstance(it, Table) else setattr(self, name, it)\n"
    )
    bench = Bench(program.load().App, bench)
    for name in names:
        bench.proxy.again(name)
    assert state_of(bench.instance, names) == expected, seed
    return stored


@pytest.mark.slow
@pytest.mark.deadline(600)
@pytest.mark.parametrize("seeds", ci_and_deep([range(40), range(40, 600)], 1), ids=str)
def test_generated_values_read_back_equal_and_can_be_stored_again(seeds):
    assert sum(map(compare_takeover, seeds)) > 3 * len(seeds)


SOURCE = """
T = TypeVar("T")
class State(enum.StrEnum):
    NEW = "new"
    FRESH = "new"
class Wire(Struct, frozen=True, rename="camel"):
    unit_price: Decimal = Decimal(1)
    note: Union[str, UnsetType] = UNSET
@frozen
class Box(Generic[T]):
    content: T
@frozen
class Row:
    mode: Literal["a", 1, None] = None
    size: Union[Literal["auto"], str, Annotated[int, Meta(ge=0)]] = "auto"
    state: Union[State, float, None] = State.NEW
    wire: Box[Wire] = Box(Wire(note=""))
    # row
@define
class Sorry(Refusal):
    amount: Decimal
@define
class App(Durable):
    rows: Table[tuple[State, int], Row] = Factory(Table)
    total: int = 0
    @command
    def put(self, key: int, row: Row) -> Row:
        if key < 0:
            raise Sorry(Decimal(key))
        self.rows[State.NEW, key] = row
        return row
    @command
    def later(self, key: int, row: Row, due: dict[date, bytes]) -> None:
        self.start_timer(str(key), 60, self.ring, key, row, due)
    @command
    def ring(self, key: int, row: Row, due: dict[date, bytes]) -> None:
        self.put(key + len(due[date.min]), row)
    @query
    def get(self, key: int) -> Row:
        return self.rows[State.NEW, key]
    @query
    def same(self, row: Row) -> Row:
        return row
"""


def module_for(base, source=SOURCE):
    return load(HEAD + source.replace("Durable", base))


def test_the_first_edit_is_checked_against_the_converted_types():
    first = Former((module := module_for("Replicated")).App)
    first.proxy.put(1, module.Row(1, "b", 0.5))
    added = SOURCE.replace("# row", "limit: tuple[float, bytes] = (inf, b'a')")
    former = Former(module_for("Replicated", added).App, first)
    other_default = module_for("Durable", added.replace("(inf, b'a')", "(0.0, b'')"))
    found = taken_over(former, other_default.App).proxy.get(1)
    assert found == other_default.Row(1, "b", 0.5, limit=(float("inf"), b"a"))
    for old, new, text in [
        ('"a", 1, None', '"a", None', "rows.mode: rows may hold 1"),
        ("total: int", "total: bool", "total was int"),
        ('FRESH = "new"', 'FRESH = "fresh"', "FRESH had the value 'new'"),
    ]:
        with pytest.raises(BadConfiguration, match=text):
            taken_over(former, module_for("Durable", added.replace(old, new)).App)
    renamed = added.replace("size", "width")
    with pytest.raises(BadConfiguration) as caught:
        taken_over(former, module_for("Durable", renamed).App)
    renamed = with_keywords(renamed, renamed=advised(str(caught.value), "renamed"))
    assert taken_over(former, module_for("Durable", renamed).App).proxy.get(1).width == "b"


def test_renamed_and_retired_of_the_former_class_stay_in_force():
    first = Former((module := module_for("Replicated")).App)
    first.proxy.put(1, module.Row(1))
    source = with_keywords(
        SOURCE.replace("rows", "seats")
        .replace("def put", "def book")
        .replace("self.put", "self.book"),
        renamed={"seats": "rows", "book": "put"},
        retired=["total"],
    )
    former = Former(module_for("Replicated", source).App, first)
    bench = taken_over(former, module_for("Durable", source).App)
    bench.write(["put", {"key": 2, "row": {}}])
    assert (bench.proxy.get(1).mode, len(bench.instance.seats)) == (1, 2)
    Bench(module_for("Durable", source.replace("    total: int = 0\n", "")).App, bench)


@pytest.mark.slow
def test_proxies_and_timers_of_either_base_class_work_before_and_after_the_switch():
    old, new = module_for("Coordinated"), module_for("Durable")

    def calls(module, base, via, wait=lambda it: it):
        proxy, row = type("Remote", (base, module.App), {})(via), module.Row("a")
        assert wait(proxy.put(0, row)) == wait(proxy.same(row)) == row
        with pytest.raises(module.Sorry) as caught:
            wait(proxy.put(-1, row))
        assert caught.value.amount == -1
        return proxy

    with Deployment(old.App) as cluster:
        row = old.Row(wire=old.Box(old.Wire(note="a")))
        calls(old, BlockingProxy, cluster).later(5, row, {old.date.min: b"\xff"})
        cluster.install(embedding := cluster.follower, new.App)
        cluster.advance(2)
        calls(new, BlockingProxy, cluster)
        calls(new, DeferredProxy, cluster.nodes[embedding], cluster.run)
        with pytest.raises(CommandError, match="does not fit the schema"):
            calls(new, DeferredProxy, cluster.caller, cluster.run)
        roll_out(cluster, new.App)
        cluster.until(
            lambda: all(it.replica.machine.logs_outcomes for it in cluster.nodes.values())
        )
        calls(old, BlockingProxy, cluster)
        calls(new, DeferredProxy, cluster.nodes[embedding], cluster.run)
        cluster.advance(70)
        assert calls(new, BlockingProxy, cluster).get(6).wire.content.note == "a"
