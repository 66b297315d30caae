"""Commands keep their types, and are atomic."""

from __future__ import annotations

import decimal
import pickle
import random
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from typing import Any
from uuid import uuid4

import pytest
from attrs import Factory, define, frozen
from twisted.internet.task import Clock

from raft.errors import BadCommand, CommandError, CommandFailed
from raft.objects import BlockingProxy, Change, Replicated, Table, changes, command, table
from raft.objects.frozen.values import BadValue
from raft.testing import SimCluster, check_determinism
from tests.objects.shop import BlockingShop, Closed, Direct, Line, Order, OutOfStock, Shop, Tier

ORDER = Order(
    id=uuid4(),
    at=datetime(2030, 1, 2, 3, tzinfo=timezone(timedelta(hours=2))),
    day=date(2030, 1, 2),
    lasts=timedelta(minutes=90),
    lines=(Line(Decimal("1.50"), Tier.BOX), Line(Decimal(2))),
    blob=b"\0\xff",
)


@pytest.fixture
def node() -> Direct:
    return Direct(Shop())


@pytest.fixture
def shop(node: Direct) -> BlockingShop:
    return BlockingShop(node)


def test_arguments_and_results_keep_their_types(shop: BlockingShop) -> None:
    placed = shop.place("ada", 2, ORDER)
    shop.place("adam", 1, order=ORDER)
    assert repr(placed) == repr(ORDER)
    assert shop.of("ada") == [(2, ORDER)]


def test_a_refusal_keeps_its_class_and_fields(shop: BlockingShop) -> None:
    with pytest.raises(OutOfStock) as caught:
        shop.take(["tea"])
    assert str(caught.value) == repr(OutOfStock("tea", Decimal("1.0"), Tier.BOX))
    assert repr(pickle.loads(pickle.dumps(caught.value))) == repr(caught.value)
    with pytest.raises(Closed) as closed:
        shop.restore("refuse")
    assert closed.value.args == ("on Sundays", "7")


@pytest.mark.parametrize(
    ("args", "named", "text"),
    [
        ((7,), {}, r"add\(\): item: Expected `str`, got `int`"),
        (("a", True), {}, "amount: Expected `int`"),
        (("a", 1 << 64), {}, "amount: "),
        (("\ud800",), {}, "item: "),
        ((object(),), {}, "item: .*unsupported"),
        ((), {}, "missing required field `item`"),
        (("a",), {"amuont": 1}, "amuont"),
        (("a",), {"item": "b"}, "multiple values"),
        (("a", 1, 2), {}, "too many"),
    ],
)
def test_a_bad_argument_is_named_before_it_reaches_the_log(
    node: Direct, shop: Any, args: Any, named: Any, text: str
) -> None:
    with pytest.raises(BadCommand, match=text):
        shop.add(*args, **named)
    assert node.index == 0


@pytest.mark.parametrize(
    ("command", "reason", "detail"),
    [
        (["add", {"item": 7}], "bad-argument", "add(item)"),
        (["add", {"item": "a", 5: 1}], "bad-argument", "add(5)"),
        (["add"], "bad-argument", "add(item)"),
        (["add", ["a"]], "bad-argument", "add()"),
        (["page", {}], "unknown-command", "page"),
        ("add", "bad-command", "expected"),
        ([["add"]], "bad-command", "expected"),
    ],
)
def test_a_command_from_elsewhere_is_checked(
    node: Direct, command: Any, reason: str, detail: str
) -> None:
    with pytest.raises(CommandError) as caught:
        node.write(command)
    assert (caught.value.reason, caught.value.detail[: len(detail)]) == (reason, detail)


@pytest.mark.parametrize("mistake", "refuse row large key field table result raise".split())
def test_a_command_that_fails_changes_nothing(node: Direct, shop: Any, mistake: str) -> None:
    shop.add("tea", 3)
    before = node.snapshot()
    with pytest.raises((Closed, TypeError, ValueError, ArithmeticError)):
        shop.restore(mistake)
    assert (node.snapshot(), node.instance.total, shop.page()) == (before, 3, {"tea": 3})


def test_only_commands_change_the_state(node: Direct, shop: Any, logged_texts: list[str]) -> None:
    for into_table in (True, False):
        with pytest.raises(TypeError):
            shop.sneak(into_table)
    with pytest.raises(TypeError, match="through a proxy"):
        node.instance.add("tea")
    with pytest.raises(TypeError, match="only by a command"):
        node.instance.stock["tea"] = 1
    node.instance.total = 50
    assert (shop.take([]), node.instance.page()) == (0, {})
    assert any("total of Shop was assigned" in text for text in logged_texts)
    with pytest.raises(AttributeError, match="no fields"):
        _ = shop.total


def test_an_object_without_a_node_is_an_ordinary_one() -> None:
    shop = Shop(total=5)
    assert (shop.add("tea", 2), shop.take(["tea"]), shop.page()) == (2, 6, {"tea": 1})


def test_decimals_ignore_the_context_of_the_application(shop: BlockingShop) -> None:
    with decimal.localcontext(prec=2):
        assert str(shop.divide(3)) == "0." + "3" * 28


def test_an_observer_hears_each_turn_s_keys_once(
    node: Direct, shop: Any, logged_errors: Any, monkeypatch: Any
) -> None:
    clock, heard = Clock(), []
    node.instance.observe(clock, lambda _: 1 / 0)
    stop = node.instance.observe(clock, heard.append)
    shop.add("tea")
    shop.add("tea")
    shop.place("ada", 1, ORDER)
    with pytest.raises(OutOfStock):
        shop.take(["coffee"])
    assert heard == []
    clock.advance(0)
    assert heard == [Change(3, (("stock", "tea"), ("total", None), ("orders", ("ada", 1))))]
    node.machine.restore(iter([node.snapshot()]))
    clock.advance(0)
    for number in range(changes.KEPT_KEYS // 2 + 1):
        shop.add(f"item {number}")
    clock.advance(0)
    assert heard[1:] == [Change(3, None), Change(5005, None)]
    shop.add("tea")
    stop()
    clock.advance(0)
    assert (len(heard), len(logged_errors.flush(ZeroDivisionError))) == (3, 4)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(6))
def test_random_commands_snapshots_and_restarts_follow_a_plain_model(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(table, "LEAF_ROWS", 4)
    rng, model = random.Random(seed), {}
    with SimCluster(Shop, seed=seed, snapshot_entries=25) as cluster:
        shop = BlockingShop(cluster)
        for _ in range(150):
            items, drawn = (
                [f"i{rng.randrange(30)}" for _ in range(rng.randrange(1, 4))],
                rng.random(),
            )
            if drawn < 0.5:
                model[items[0]] = model.get(items[0], 0) + 2
                assert shop.add(items[0], 2) == model[items[0]]
            elif drawn < 0.8 and all(model.get(each, 0) >= items.count(each) for each in items):
                model = {k: n for k in model if (n := model[k] - items.count(k))}
                assert shop.take(items) == sum(model.values())
            elif drawn < 0.8:
                with pytest.raises(OutOfStock):
                    shop.take(items)
            elif drawn < 0.92:
                with pytest.raises(CommandFailed):
                    shop.restore(rng.choice(["row", "key", "field", "result", "raise"]))
            else:
                cluster.crash(id := rng.choice(cluster.up))
                cluster.restart(id)
            assert list(shop.page().items()) == sorted(model.items())
        cluster.settle()
        assert [dict(each.stock) for each in cluster.machines().values()] == [model] * 3


def test_it_passes_the_check_of_determinism() -> None:
    at = datetime(2030, 1, 1, tzinfo=UTC).isoformat()
    commands = [["add", {"item": f"{at}{n % 7}"}] for n in range(30)] + [["take", {"items": ["x"]}]]
    check_determinism(Shop, commands, processes=False)


@frozen
class Wide:
    number: float


@frozen
class Narrow:
    number: int


@define
class Rows(Replicated):
    rows: Table[str, Wide] = Factory(Table)

    @command
    def same(self, number: float) -> Wide:
        row = self.rows["a"] = Wide(number)
        return row

    @command
    def other(self, number: float) -> Wide:
        self.rows["a"] = Wide(number)
        return Wide(number + 1)

    @command
    def narrowed(self, number: float) -> Narrow:
        row = self.rows["a"] = Wide(number)
        return row


class BlockingRows(BlockingProxy, Rows): ...


def test_a_stored_row_that_is_returned_is_checked_by_the_type_of_the_result() -> None:
    rows = BlockingRows(Direct(Rows()))
    assert (rows.same(1.5), rows.other(1.5)) == (Wide(1.5), Wide(2.5))
    with pytest.raises(BadValue, match=r"narrowed\(\): expected Narrow, got Wide"):
        rows.narrowed(1.5)
