"""A validator that only some members have never lets their states differ."""

from __future__ import annotations

import dataclasses
import subprocess
import sys
from typing import ClassVar

import pytest
from attrs import Factory, define, field, frozen, validators

from raft import Member
from raft.errors import BadBackup
from raft.node.bounds import Bounds
from raft.objects import Replicated, Table, command, query
from raft.objects.frozen.validators import describe_validators
from raft.storage.memory import MemoryStorage
from tests.node.deployment import Deployment, roll_out


@frozen
class Price:
    cents: int = 0


@frozen
class LowPrice:
    cents: int = field(default=0, validator=validators.le(100))


@frozen
class ModeratePrice:
    cents: int = field(default=0, validator=validators.le(1000))


@define
class Shop(Replicated):
    prices: Table[int, Price] = Factory(Table)
    last: Price = Price()

    @command
    def put(self, cents: int) -> None:
        self.prices[0] = self.last = Price(cents)

    @query
    def cents(self) -> int:
        return self.prices[0].cents


@define
class StrictRows(Shop):
    prices: Table[int, LowPrice] = Factory(Table)

    @command
    def put(self, cents: int) -> None:
        self.prices[0], self.last = LowPrice(cents), Price(cents)


@define
class StrictField(Shop):
    last: LowPrice = LowPrice()

    @command
    def put(self, cents: int) -> None:
        self.prices[0], self.last = Price(cents), LowPrice(cents)


def put(cluster, cents):
    cluster.write(["put", {"cents": cents}])


def prices(cluster):
    running = (node for node in cluster.nodes.values() if not node.failure)
    return {node.replica.machine.query(["cents"]) for node in running}


def expensive_backup(format, path):
    with Deployment(Shop, nodes=1, upgrades="manual") as source:
        if format == 1:
            # With manual upgrades, a cluster that is not new keeps to the format of txraft 0.1.
            source.advance(2)
            (source.directory("n1") / "new-cluster").unlink()
            source.install("n1")
        put(source, 250)
        assert source.nodes["n1"].replica.machine.active.format == format
        source.run(source.caller.backup(path / "backup"))
    return path / "backup"


@pytest.fixture
def shop():
    with Deployment(Shop) as cluster:
        put(cluster, 5)
        yield cluster


@pytest.mark.parametrize("code", [StrictRows, StrictField])
@pytest.mark.parametrize("format", [1, 2])
@pytest.mark.parametrize("upgraded", ["followers", "leader"])
def test_no_backup_is_restored_while_the_validators_differ(shop, code, format, upgraded, tmp_path):
    backup = expensive_backup(format, tmp_path)
    first, second, _ = sorted(shop.nodes, key=lambda id: id == shop.leader)
    for id in (first, second):
        shop.install(id, code)
        shop.advance(2)
    if upgraded == "leader":
        shop.run(shop.caller.transfer_leadership(first))
    with pytest.raises(BadBackup, match=r"validator .* differs between n\d and n\d"):
        shop.run(shop.caller.restore(backup, replace=True))
    put(shop, 7)
    assert (prices(shop), shop.failures(), shop.problems()) == ({7}, {}, ["other-release"])


@pytest.mark.parametrize(("code", "format"), [(StrictRows, 2), (StrictField, 2), (StrictField, 1)])
def test_the_leader_refuses_a_value_that_all_members_would(shop, code, format, tmp_path):
    roll_out(shop, code)
    with pytest.raises(BadBackup, match=r"stored in \w+ raises ValidationError"):
        shop.run(shop.caller.restore(expensive_backup(format, tmp_path), replace=True))
    put(shop, 7)
    assert (prices(shop), shop.failures()) == ({7}, {})


def test_invalid_rows_of_the_first_release_are_restored_and_can_be_corrected(shop, tmp_path):
    roll_out(shop, StrictRows)
    shop.run(shop.caller.restore(expensive_backup(1, tmp_path), replace=True))
    shop.advance(3)
    for node in shop.nodes.values():
        shop.run(node.take_snapshot())
    roll_out(shop, StrictRows)
    put(shop, 7)
    assert (prices(shop), shop.failures(), shop.problems()) == ({7}, {}, [])


@pytest.mark.parametrize(("code", "format"), [(StrictRows, 2), (StrictField, 2), (StrictField, 1)])
def test_a_member_that_was_down_stops_at_a_value_that_it_refuses(shop, code, format, tmp_path):
    shop.crash(late := shop.follower)
    shop.run(shop.caller.restore(expensive_backup(format, tmp_path), replace=True))
    shop.install(late, code)
    shop.advance(5)
    assert list(shop.failures()) == [late]
    assert "raises ValidationError. Run the previous code" in str(shop.failures()[late])
    shop.install(late, Shop)
    shop.advance(5)
    assert (prices(shop), shop.failures(), shop.problems()) == ({250}, {}, [])


@pytest.mark.parametrize("code", [StrictRows, StrictField])
def test_a_node_stops_at_a_snapshot_with_a_value_that_it_refuses(code):
    with Deployment(
        Shop, bounds=Bounds(snapshot_entries=5, trailing_entries=0, trailing_bytes=1)
    ) as shop:
        put(shop, 5)
        shop.crash(late := shop.follower)
        for _ in range(20):
            put(shop, 250)
        shop.install(late, code)
        shop.advance(5)
        assert "raises ValidationError. Run the previous code" in str(shop.failures()[late])
        shop.install(late, Shop)
        shop.advance(5)
        assert (prices(shop), shop.failures(), shop.problems()) == ({250}, {}, [])


def test_a_new_member_needs_no_value_that_was_corrected_before_the_snapshots(shop, tmp_path):
    put(shop, 250)
    shop.run(shop.caller.restore(expensive_backup(2, tmp_path), replace=True))
    shop.advance(2)
    shop.run(shop.client().write(["put", {"cents": 7}]))
    shop.advance(2)
    for node in shop.nodes.values():
        shop.run(node.take_snapshot())
    roll_out(shop, StrictRows)
    shop._disks["n4"], shop._settings["first_members"] = MemoryStorage(), ()
    shop.install("n4")
    shop.run(shop.caller.add(Member("n4", "", "tcp:127.0.0.1:7004", "tcp:127.0.0.1:7104")))
    shop.advance(5)
    assert (prices(shop), shop.failures(), shop.problems()) == ({7}, {}, [])


def test_a_release_that_leaves_its_validators_alone_can_restore_during_its_rollout(tmp_path):
    @define
    class Larger(StrictRows):
        visits: int = 0

    with Deployment(StrictRows) as shop:
        put(shop, 5)
        shop.run(shop.caller.backup(tmp_path / "backup"))
        put(shop, 7)
        shop.install(shop.follower, Larger)
        shop.advance(2)
        shop.run(shop.caller.restore(tmp_path / "backup", replace=True))
        shop.advance(2)
        assert (prices(shop), shop.failures()) == ({5}, {})


@dataclasses.dataclass(frozen=True)
class Checked:
    cents: int

    def __post_init__(self):
        assert self.cents >= 0


@dataclasses.dataclass(frozen=True)
class Derived(Checked):
    name: str = ""


@dataclasses.dataclass(frozen=True)
class Limited(Checked):
    LIMIT: ClassVar[int] = 5


def test_the_description_covers_nested_and_inherited_code_of_each_field():
    assert describe_validators({"a": Price, "b": int}) == b""
    kinds = (Price, LowPrice, ModeratePrice, Checked, tuple[Derived | None, ...], Limited)
    assert len({describe_validators({"a": it}) for it in kinds}) == len(kinds)
    one, both = ({"a": LowPrice, "b": it} for it in (Price, LowPrice))
    assert describe_validators(one) != describe_validators(both)


PROGRAM = """
import attrs
from raft.objects.frozen.validators import describe_validators
@attrs.frozen
class Row:
    size: str = attrs.field(validator=attrs.validators.in_({%s}))
def __getattr__(name): raise ImportError(name)
print(describe_validators({"rows": Row}))
"""


@pytest.mark.slow
def test_the_description_depends_on_the_class_and_not_on_its_file_or_process(tmp_path):
    def described(name, text):
        (tmp_path / name).write_text(text)
        return subprocess.check_output([sys.executable, tmp_path / name])

    text = PROGRAM % "'S', 'M', 'L'"
    assert described("one.py", text) == described("two.py", f"NODE = 2\n{text}")
    assert described("one.py", text) != described("two.py", PROGRAM % "'S', 'M'")
    assert described("one.py", text) != described("two.py", text.replace("frozen\n", "frozen()\n"))
    assert b"size" in subprocess.check_output([sys.executable, "-c", text])
