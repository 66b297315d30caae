"""Indexes over rows and types that another release has stored."""

import pytest

from raft.objects import Duplicate
from tests.objects.durable.releases import Release

SOURCE = """
Kind = enum.Enum("Kind", {{it: it for it in {members!r}}})
Word = enum.StrEnum("Word", [*{members!r}])
Pair = enum.Enum("Pair", {{it: (it, 1) for it in {members!r}}})
Bits = enum.Flag("Bits", [*{members!r}])
@dataclass
class Card:
    number: int = 0
@dataclass
class Bank:
    number: int = 0
def guarded(value):
    try:
        return value + 1
    except Exception:
        return None
@dataclass
class Row:
    code: int
    part: {hint}
class App(Durable):
    rows: Table[int, Row]
    by_code = Index[int, int, Row]("rows", lambda _, it: it.code, unique=True)
"""


def rolled_back(hint, wider, value, function, unique=False):
    old = SOURCE.format(members="a", hint=hint)
    old += f"    by_part = Index[str, int, Row]('rows', lambda _, it: str({function}), {unique=})"
    new = SOURCE.format(members="ab", hint=hint + wider)
    return Release(old).then(new).do(f"self.rows[1] = Row(7, {value})").then(old)


@pytest.mark.parametrize(
    ("hint", "wider", "value", "function", "found"),
    [
        ("Kind", "", "Kind.b", "it.part.value", "b"),
        ("Kind | None", "", "Kind.b", "it.part in {Kind.a}", "False"),
        ("Kind", "", "Kind.b", "it.part.name", None),
        ("Kind", "", "Kind.b", "{Kind.a: 1}[it.part]", None),
        ("Kind", "| int", "5", "it.part.value", None),
        ("set[Word]", "", "{Word.b}", "min(it.part).upper()", "B"),
        ("Pair", "", "Pair.b", "it.part.name", "b"),
        ("Pair", "", "Pair.b", "it.part.value", None),
        ("Bits", "", "Bits.a | Bits.b", "Bits.a in it.part", "True"),
        ("int", "| None", "None", "it.part", "None"),
        ("int", "| Decimal", "Decimal(5)", "it.part == 5", None),
        ("int", "| Decimal", "Decimal(5)", "guarded(it.part)", None),
        ("int | None", "| str", "'x'", "it.part is None", "False"),
        ("Card", "| Bank", "Bank()", "it.part.number", None),
    ],
)
def test_a_newer_row_has_its_value_or_look_ups_fail(hint, wider, value, function, found):
    release = rolled_back(hint, wider, value, function)
    assert release.see("len(self.by_code.find(7)), self.by_code.get(8)") == (1, None)
    assert release.failure("self.by_code.get(7)").startswith("unreadable-row")
    if found is None:
        assert release.failure("'' in self.by_part").startswith("unreadable-row: the index by_part")
    else:
        assert release.see("list(self.by_part)") == [found]
    release.do("del self.rows[1]; assert not self.by_part")


def test_uniqueness_holds_for_a_newer_row(logged_texts):
    with pytest.raises(Duplicate):
        rolled_back("Kind", "", "Kind.b", "it.part.name").do("self.rows[2] = Row(7, Kind.a)")
    release = rolled_back("Kind", "", "Kind.b", "it.part.name", unique=True)
    assert "the index by_part needs" in release.failure("self.rows[2] = Row(8, Kind.a)")
    release.machine.indexes.step(bool)
    assert any("by_part fail" in each and "rows[1]" in each for each in logged_texts)
    assert [each.failed_rows for each in release.machine.indexes.facts()] == [0, 1]
    assert not release.machine.indexes.fault
    assert release.do("self.rows[1] = Row(7, Kind.a)").see("list(self.by_part)") == ["a"]


def test_a_row_with_a_newer_key_is_indexed():
    old = """
    Kind = enum.Enum("Kind", "a")
    class App(Durable):
        rows: Table[tuple[Kind, int], int]
        by_kind = Index[Kind, tuple[Kind, int], int]("rows", lambda key, _: key[0])
    """
    new = Release(old).then(old.replace('"a"', '"a b"'))
    release = new.do("self.rows.update({(Kind.a, 0): 1, (Kind.b, 0): 2})").then(old)
    assert release.see("self.by_kind.get(Kind.a), len(self.by_kind.range())") == (1, 2)
    for code in "list(self.by_kind)", "list(self.by_kind.range())":
        assert release.failure(code).startswith("unreadable-row")


def with_plan(default):
    source = SOURCE.format(members="ab", hint="list[Card | Kind]")
    source = source.replace("class Card:", f"class Card:\n    plan: str = {default!r}")
    return source + "    by_plan = Index[str, int, Row]('rows', lambda _, it: it.part[0].plan)"


def test_indexes_are_built_again_only_where_recorded_types_change_the_rows():
    old = Release(SOURCE.format(members="a", hint="list[Card | Kind]"))
    old.do("self.rows[1] = Row(7, [Card()])")
    same, later = (Release(with_plan(it), old, follows=True) for it in ("first", "second"))
    recording = old.then(same.source).last_writes
    for each in old, same, later:
        each.machine.indexes.step(bool)
        each._put(recording)
    assert [each.machine.indexes.backlog for each in (old, same, later)] == [0, 0, 1]
    assert later.see("list(self.by_plan), self.rows[1].part[0].plan") == (["first"], "first")


def test_a_table_that_no_leader_has_yet_is_indexed_by_its_initial_rows():
    old = "class App(Durable):\n    count: int = 0"
    new = f"""{old}
    rows: Table[int, str] = Table({{1: "a"}})
    by_text = Index[str, int, str]("rows", lambda _, it: it)
    """
    assert Release(new, Release(old), follows=True).see("self.by_text.find('a')[:]") == [(1, "a")]
