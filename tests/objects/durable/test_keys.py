"""Keys come back equal and in order."""

import pytest

from tests.objects.durable.releases import Release, refusal

CLASSES = """
class Level(enum.Enum):
    LOW = 1
    HIGH = 2
class Seat(NamedTuple):
    level: Level
    number: int
"""
IN_ORDER = {
    "str": "'', 'a', 'a\\0', 'a\\1', 'ab', 'é', '\\U0001f600'",
    "bytes": "b'', b'\\0', b'\\0\\0', b'\\0\\1', b'\\xff'",
    "int": "-2**63, -1, 0, 255, 256, 2**64 - 1",
    "bool": "False, True",
    "float": "-inf, -1.5, -5e-324, 0.0, 1, 1e308, inf",
    "Decimal": "*map(Decimal, '-Inf -10 -1.5 -1 0 1E-999 1 1.05 1.5 10 1E+40 Inf'.split()),",
    "UUID": "UUID(int=0), UUID(int=256)",
    "date": "date.min, date(2030, 1, 2), date.max",
    "timedelta": "timedelta.min, timedelta(), timedelta.max",
    "datetime": "datetime.min, datetime.max, datetime.min.replace(tzinfo=timezone(HOUR)), "
    "datetime(2030, 1, 2, 3, tzinfo=BERLIN), datetime(2030, 1, 2, 2, 30, tzinfo=UTC), "
    "datetime.max.replace(tzinfo=timezone(-HOUR))",
    "time": "time.min, time.max, time(0, 30, tzinfo=timezone(HOUR)), time(3, tzinfo=UTC), "
    "time(23, 30, tzinfo=timezone(-HOUR))",
    "Level": "Level.LOW, Level.HIGH",
    "Seat": "Seat(Level.LOW, 2), Seat(Level.HIGH, 1)",
    "tuple[str, Decimal, int]": "('a', Decimal(-1), 5), ('a', Decimal(1), 0), ('ab', 0, 0)",
    "tuple[Level, ...]": "(), (Level.LOW,), (Level.LOW, Level.LOW), (Level.HIGH,)",
}


def release_for(hint):
    return Release(f"{CLASSES}class App(Durable):\n    rows: Table[{hint}, int]")


@pytest.mark.parametrize("hint", IN_ORDER)
def test_keys_come_back_in_order_and_typed_in_a_change(hint):
    release, code = release_for(hint), f"[{IN_ORDER[hint]}]"
    before = release.proxy.next_change()
    release.do(f"for key in reversed({code}): self.rows[key] = 1")
    keys = release.value(code)
    assert release.see("list(self.rows)") == keys
    assert release.see(f"all(key in self.rows for key in {code})")
    release.wait = release.read
    changed = [key for _, key in release.proxy.next_change(before).keys]
    assert changed == keys[::-1]
    assert type(changed[-1]) is type(keys[0])


def test_bounds_and_prefixes_need_not_be_keys():
    release = release_for("tuple[str, int]")
    release.do("for key in itertools.product(('a', 'ab'), (1, 2)): self.rows[key] = 0")
    for call, found in {
        "starting_with(('a',))": [("a", 1), ("a", 2)],
        "range(('a', 1.5), ('a', inf))": [("a", 2)],
        "range(('a', 2, 0), ('ab', 2))": [("ab", 1)],
        "range(('ab',), reverse=True)": [("ab", 2), ("ab", 1)],
    }.items():
        assert release.see(f"[key for key, _ in self.rows.{call}]") == found


TIMES = """
NAIVE = datetime(2090, 1, 1)
AWARE = datetime(2090, 1, 1, tzinfo=UTC)
MIN, MAX = datetime.min, datetime.max
class App(Durable):
    rows: Table[HINT, int]
    by_key = Index[HINT, HINT, int]("rows", lambda key, _: key)
"""


@pytest.mark.parametrize("source", ["rows", "by_key"])
@pytest.mark.parametrize(
    ("hint", "stored", "bounds", "found"),
    [
        ("datetime", "NAIVE", "None, AWARE", None),
        ("datetime", "AWARE", "NAIVE, reverse=True", None),
        ("datetime", "NAIVE, AWARE", "AWARE", None),
        ("datetime", "", "NAIVE, AWARE", []),
        ("datetime", "AWARE, MAX.replace(tzinfo=UTC)", "MIN, MAX", [0]),
        ("datetime", "MIN, MAX", "MIN.replace(tzinfo=UTC), MAX.replace(tzinfo=BERLIN)", [0]),
        ("datetime", "NAIVE, AWARE", "MIN, MAX", [0, 1]),
        ("datetime", "MAX, AWARE", "MIN, MAX", None),
        ("time", "time(3)", "None, time(1, tzinfo=UTC)", None),
        ("tuple[str, datetime]", "('t', NAIVE), ('u', AWARE)", "('t', AWARE)", None),
        ("tuple[str, datetime]", "('t', NAIVE), ('u', AWARE)", "('u', AWARE)", [1]),
        ("tuple[str, datetime]", "('t', AWARE), ('u', AWARE)", "('t', MIN), ('t', MAX)", [0]),
        ("tuple[int, datetime]", "(1, NAIVE), (2, NAIVE)", "(1.5, AWARE, 0)", [1]),
        ("tuple[datetime, ...]", "(AWARE, NAIVE)", "(AWARE, AWARE)", None),
    ],
)
def test_a_range_fails_where_a_comparison_would(source, hint, stored, bounds, found):
    release = Release(TIMES.replace("HINT", hint))
    release.do(f"self.rows.update(zip([{stored}], range(9)))")
    code = f"[row for _, row in self.{source}.range({bounds})]"
    if found is None:
        assert release.failure(code).startswith(f"bad-value: a range of {source}: its bound is a")
    else:
        assert release.see(code) == found


def test_a_key_of_another_type_has_no_row():
    release = release_for("int").do("self.rows[1] = 5")
    code = "self.rows.get(None), '1' in self.rows, 1.5 in self.rows, self.rows[1.0]"
    assert release.see(code) == (None, False, False, 5)


@pytest.mark.parametrize(
    ("hint", "key"),
    [
        ("int", "'1'"),
        ("int", "1.5"),
        ("int", "2**64"),
        ("float", "nan"),
        ("float", "2**53 + 1"),
        ("str", "'\\ud800'"),
        ("date", "datetime.now()"),
        ("Level", "3"),
        ("tuple[int, int]", "(1,)"),
        ("tuple[int, int]", "(1, 2, 3)"),
    ],
)
def test_a_key_that_would_not_come_back_fails_the_command(hint, key):
    assert release_for(hint).failure(f"self.rows[{key}] = 1").startswith("bad-value: a key of rows")


@pytest.mark.parametrize("hint", ["int | str", "tuple[str, int | None]", "list[int]", "Any"])
def test_keys_without_an_order_are_refused_at_the_start(hint):
    text = refusal(f"class App(Durable):\n    rows: Table[{hint}, int]")
    assert text.startswith("App.rows: keys must have an order")
